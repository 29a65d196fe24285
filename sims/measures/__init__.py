"""Metrics for experiments: watchers that observe every datagram and event in a simulation."""
