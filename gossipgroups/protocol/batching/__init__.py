"""Batches frequent capability updates, to reduce their cost and avoid delaying other changes."""
