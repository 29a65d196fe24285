"""`gossipgroups demo`."""
