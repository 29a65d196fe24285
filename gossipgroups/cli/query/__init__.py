"""`gossipgroups nodes`, `groups` and `members`."""
