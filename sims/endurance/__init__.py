"""Runs real coordinators for days of virtual time under a permanent fault, then lifts the fault."""
