"""Event streams for trio, asyncio and threads."""
