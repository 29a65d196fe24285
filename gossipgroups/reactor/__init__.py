"""The gossip thread and its event loop."""
