"""A chat service; see README.md. Its imports are relative, so that a copy runs anywhere."""
