"""Checks the manual's guarantees from outside, by Jepsen's method. See docs/internals/histories.md.

- `recording` runs a `cluster` under `faults`. Each `worker` runs the `workload`, and writes a `journal`.
- `history` reads the journals, `checks` has the guarantees, and `verdict` and `summary` report on them.
  None of these imports gossipgroups.
- `bugs` shows that each check can fail.
"""
