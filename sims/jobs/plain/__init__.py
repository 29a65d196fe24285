"""The search for jobs among a fixed set of hosts, under one or two faults."""
