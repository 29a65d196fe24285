"""Protocol invariants, checked while a simulation runs.

`Checks` is a read-only watcher that inspects a node's registers, events and outcomes after every call, and
raises `Broken` on a violation. It computes expected values independently, so that it does not share the
library's bugs.

Start with `checks.py`. `holdings.py` records the history that the checks use, and `outsiders.py` defines the
exempt senders. Each remaining module checks one family of invariants.
"""

from sims.invariants.broken import Broken
from sims.invariants.checks import Checks
from sims.invariants.liveness import missing

__all__ = ["Broken", "Checks", "missing"]
