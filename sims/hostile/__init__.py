"""Tests a cluster of real processes against attackers who do not have its key.

Attackers know only the cluster name or a recording of its traffic. They target only processes started here.
"""
