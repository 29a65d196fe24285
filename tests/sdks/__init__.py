"""Unmodified SDKs call a group of real processes on two hosts, through restarts, kills and lost machines."""
