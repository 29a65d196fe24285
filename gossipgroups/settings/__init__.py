"""Turns arguments, URLs, variables and key files into a node's settings. `precedence` combines them.

The fields of `Config` and their presets are in `gossipgroups.config`.
"""
