"""The self-contained web page of a simulated run, for `gossipgroups simulate` and for failed schedules."""
