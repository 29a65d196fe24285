"""Idle TCP connections that reveal a killed process."""
