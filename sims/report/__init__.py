"""Renders experiment results as an HTML page and as Markdown tables."""
