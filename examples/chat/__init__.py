"""The chat service that docs/chat.md runs. Its imports are relative, so that a copy runs anywhere."""
