"""A datagram fuzzer for the protocol: `python -m sims.fuzz`.

Start with `target.py`; README.md lists the other modules.
"""
