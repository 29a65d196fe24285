"""Input for type checkers. With `--strict`, mypy fails if a line with an ignore comment has no error."""

# pyright: reportUnnecessaryTypeIgnoreComment=error, reportUnnecessaryComparison=error

import gossipgroups as gg


def on_join(event: gg.MemberJoinedGroup) -> None: ...
async def on_leave(event: gg.MemberLeftGroup) -> None: ...
def on_either(event: gg.MemberJoinedGroup | gg.MemberLeftGroup) -> None: ...
def on_any(event: gg.GroupEvent) -> None: ...


def watch(coordinator: gg.Coordinator | gg.BlockingCoordinator) -> None:
    coordinator.watch_join_group("g", on_join)
    coordinator.watch_join_group("g", on_either)
    coordinator.watch_leave_group("g", on_leave)
    coordinator.watch_group("g", on_any)
    coordinator.watch_group("g", lambda event: print(event.member_id))
    coordinator.watch_join_group("g", on_leave)  # type: ignore[arg-type]
    coordinator.watch_leave_group("g", on_join)  # type: ignore[arg-type]
    coordinator.watch_group("g", on_either)  # type: ignore[arg-type]


def has_timed_out(replies: gg.Replies, error: gg.AskFailed) -> list[bool]:
    return [
        replies.failed["a"] == "timeout",
        error.outcome == "no owner",
        replies.failed["a"] == "timedout",  # type: ignore[comparison-overlap]
        error.outcome == "timedout",  # type: ignore[comparison-overlap]
    ]
