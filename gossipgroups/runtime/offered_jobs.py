"""The application's calls for jobs, as the rest of the process sees them."""

from collections import Counter
from collections.abc import Callable, Collection

from gossipgroups.runtime.job_interface import CreateJobs


class OfferedJobs:
    """Each call for a job enters itself here, as an `owner`. Any thread may read this."""

    __slots__ = ("_groups", "_load_checks", "counts", "create_table", "shard_counts")

    def __init__(self) -> None:
        self.create_table: CreateJobs | None = None
        """Set before the application first offers a job, which a stop must drain."""
        self.shard_counts: set[int | None] = set()
        """The counts that any call has ever passed, with `None` for a single job."""
        self.counts: Counter[str] = Counter(starts=0, failures=0, overlaps=0)
        """The gossip loop counts this node's jobs and shards here."""
        self._groups: dict[object, str] = {}
        self._load_checks: dict[object, Callable[[], bool]] = {}

    def add(self, owner: object, group: str, shards: int | None, create_table: CreateJobs) -> None:
        """Enter a call, before it sends its offer."""
        self.create_table = create_table
        self._groups[owner] = group
        self.shard_counts.add(shards)

    def add_load_check(self, owner: object, is_loading: Callable[[], bool]) -> None:
        """Add a function that returns whether a call with a `Share` has yet to become ready."""
        self._load_checks[owner] = is_loading

    def remove(self, owner: object) -> None:
        """Forget a call that has ended."""
        self._groups.pop(owner, None)
        self._load_checks.pop(owner, None)

    def list_groups(self) -> Collection[str]:
        """Return the group of each open call."""
        return self._groups.copy().values()

    def is_loading(self) -> bool:
        """Return whether any call has yet to become ready."""
        return any(check() for check in self._load_checks.copy().values())
