"""Internals shared by the trio and blocking APIs: validation, lifecycle, callbacks and streams."""
