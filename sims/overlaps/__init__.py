"""Measures for how long jobs run twice, and for how long they are idle, under each kind of fault."""
