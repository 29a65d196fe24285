"""The search for default jobs that run twice, or stay idle, under network faults."""
