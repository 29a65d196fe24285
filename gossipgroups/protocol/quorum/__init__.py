"""Tells a node whether the machines that it cannot reach could be running its jobs.

The *workers* of a node are the members of the groups in which it has jobs. A node is *absent* if it was
declared dead without a sign that it has exited. While all workers answer, no other node matters. Otherwise,
each host of a live or absent node has one vote.

- A node keeps its runs while half of the voters answer (`lease.py`).
- It starts runs only with more than half, and an absent worker's claims stay in force until that worker's
  lease and cleanup have ended (`electorate.py`, `hold_time.py`). Two sides of a partition therefore never
  do one each.
- A process that has exited neither votes nor holds claims (`exits.py`).
- A new process takes over its peers' list of absent nodes (`inquiries.py`). It starts nothing until a peer,
  or a count of the listed hosts, shows that it knows the workers (`founding.py`).

`role.py` says which nodes apply these rules, `witness.py` connects them, and
`jobs/rules/takeover.py` applies the result to shards.
"""
