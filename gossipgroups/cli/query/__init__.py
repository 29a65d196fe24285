"""`gossipgroups nodes`, `groups`, `members` and `jobs`."""
