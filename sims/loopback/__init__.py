"""Benchmarks real coordinators over real sockets on one machine: `python -m sims.loopback`.

Coordinators run in worker processes, which use them through the public API, as an application would.
`real-processes.md` and `scale.md` in `docs/results` explain the results.
"""
