"""Compares the rules for health and choice with reference policies, over a grid of situations and traffic.

`python -m tests.calling.rules.grid [WORD ...]` prints the figures of the rows that have all these words.
"""
