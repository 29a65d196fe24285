"""Carries out operations, finds out when all live nodes hold the same view, and reports the changes."""
