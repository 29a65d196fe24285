"""Watches, and callback dispatch for trio, asyncio and threads."""
