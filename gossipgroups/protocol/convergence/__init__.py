"""Executes operations, detects when all live nodes have the same view, and reports the changes."""
