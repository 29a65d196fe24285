"""Answers local commands such as `gossipgroups nodes` through a Unix socket."""
