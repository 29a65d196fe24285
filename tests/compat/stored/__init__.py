"""Files that each release wrote, in `VERSION.tar.xz`. Never replace an archive.

To add the next release's, run `python -m tests.compat.stored.record` at the released commit, and add its
version to `RELEASES`.

| in an archive | content | since |
|---|---|---|
| `keys/` | key files | 0.1.0 |
| `schedules/` | schedules of `sims.explore`, and those of the scenarios | 0.1.0 |
| `examples/` | schedules of `gossipgroups.testing`, as a failing property test prints them | 0.2.0 |
| `results/` | one case of each cheap experiment | 0.1.0 |
| `scenarios/` | the scenario files of the checkout and of the manual | 0.3.0 |
| `scores/` | the baselines of the scorecard | 0.6.0 |
| `contents.json` | what the release itself read from each file, by path | |

The keys protect nothing.
"""

RELEASES = {
    "0.1.0": "d0d57af",
    "0.2.0": "1eb9aff",
    "0.3.0": "853ebcc",
    "0.4.0": "fbb1805",
    "0.5.0": "3148efe",
    "0.6.0": "40fae4e",
    "0.7.0": "997d9da",
    "0.8.0": "cd70f01a",
    "0.9.0": "8b341762",
    "0.10.0": "9a24505c",
    "0.11.0": "962a4ab7",
    "0.12.0": "6dac56f8",  # written at 338c7053, which has the same code
    "0.13.0": "a8ecec8e",
}
"""The commit whose code wrote each archive."""
