"""Searches random schedules for violations of the guarantee of `run_every`, with wrong and jumping clocks."""
