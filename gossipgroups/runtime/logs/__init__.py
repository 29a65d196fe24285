"""Decides what a running node logs about its peers, datagrams, keys and quorum, and how often."""
