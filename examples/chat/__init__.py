"""The chat service that docs/chat.md builds. Its imports are relative, so that a copy runs anywhere."""
