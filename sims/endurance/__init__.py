"""Runs real coordinators under a persistent fault for days of virtual time, then checks recovery."""
