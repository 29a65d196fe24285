"""Benchmarks of `gossipgroups.calling`: its CPU time, and its failed requests beside HAProxy's."""
