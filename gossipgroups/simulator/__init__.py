"""The scenario simulator, `gossipgroups simulate`. It needs the `cli` extra and has no public names."""
