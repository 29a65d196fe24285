"""The wire format: messages, encoding and encryption."""
