"""The chat service that docs/tutorial.md builds. Its imports are relative, so that a copy runs anywhere."""
