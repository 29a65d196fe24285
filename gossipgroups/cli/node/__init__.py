"""`gossipgroups node`."""
