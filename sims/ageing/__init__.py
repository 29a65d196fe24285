"""Gives a simulated cluster a past, so that a run starts from the state of an old cluster.

`past.py` describes a past, and draws one by seed. `nodes.py` and `queries.py` play it in the engine, and
`coordinators.py` on a `SimulatedNetwork`. They write no private field of a node and lower no limit, so a real
cluster can reach every such state.
"""
