"""Benchmark of `gossipgroups.calling`: its failed requests beside HAProxy's."""
