"""Behaviours that hold in every kind of host program. `hosts.py` explains how to write one."""
