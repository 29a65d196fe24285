"""The order of the reference: its pages, and the names under each task."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Page:
    file: str
    title: str
    module: str
    """The module whose docstring introduces the page."""
    tasks: dict[str, str]
    """For each heading, the names under it, relative to `module`. A name that begins with a dot is a member
    of `BlockingCoordinator`. A class includes those of its members that no task lists."""

    def paths(self, task: str) -> list[str]:
        names = self.tasks[task].split()
        return [COORDINATOR + name if name.startswith(".") else f"{self.module}.{name}" for name in names]


COORDINATOR = "gossipgroups.BlockingCoordinator"

PAGES = (
    Page(
        "api.md",
        "API reference",
        "gossipgroups",
        {
            "Starting and stopping": "get_coordinator BlockingCoordinator .start .stop .wait_stopped Request",
            "Changing groups": ".join_group .leave_group .update_capabilities .create_group .delete_group "
            ".membership Membership .settle .renew_lease .cordon .uncordon",
            "Reading": ".get_members .get_members_with_capabilities .get_member_capabilities "
            ".get_member_info .get_groups .nodes owner MemberInfo NodeInfo Address Status NodeId",
            "Watching": ".watch_group .watch_join_group .watch_leave_group .unwatch_group "
            ".unwatch_join_group .unwatch_leave_group .run_callbacks .views ViewStream View "
            ".events BlockingEventStream",
            "All events": "Event GroupEvent MemberJoinedGroup MemberLeftGroup MemberCapabilitiesUpdated "
            "GroupCreated GroupDeleted NodeEvent NodeJoined NodeSuspected NodeFailed NodeLeft "
            "AddressUnreachable DeclaredDead Isolated Reconnected EventsLost",
            "Jobs": "run_in_one run_every run_shards run_keys start_in_one start_every start_shards "
            "start_keys BackgroundJob KeySet Share Majority fencing_token runners shard_of "
            "to_thread_and_wait",
            "Messages": ".ask .answer Replies .ask_owner .answer_owner Target share_state",
            "Monitoring": "web.make_app web.CoordinatorCollector .stats",
            "Keys": "Key KeyRing KeyFile PLAIN .add_key .use_key .remove_key",
            "Settings": "Config",
            "trio": "open_coordinator Coordinator EventStream",
            "Errors": "GossipError InvalidValue LimitExceeded CoordinatorClosed SeedsUnreachable "
            "IncompatibleRelease GroupNotCreated GroupAlreadyExists GroupNotEmpty MemberNotJoined "
            "MemberAlreadyJoined WatchCallbackNotFound AskFailed UnknownKey KeyNotHeld KeyInUse",
        },
    ),
    Page(
        "api-calling.md",
        "Calling API",
        "gossipgroups.calling",
        {
            "Transports": "AsyncGroupTransport GroupTransport",
            "Other protocols": "Clients Connection grpc_channel",
            "Servers": "Server member_lifespan advertised ServerTLS",
        },
    ),
    Page(
        "api-testing.md",
        "Testing API",
        "gossipgroups.testing",
        {
            "Property tests": "Schedule strategies.schedules strategies.PATIENT RunningHosts history_of "
            "NotSimulated",
            "Steps": "Wait Tick Stop Crash Off Start Pause Busy Resume Cordon Uncordon Partition Cut Heal "
            "BadLines Step Cluster",
            "The network": "SimulatedNetwork Line Latency Constant Uniform Exponential LogNormal Recorded",
            "Stand-ins for RPC clients": "rpc.call rpc.call_blocking",
        },
    ),
)

NOT_CONSTRUCTED = {
    *("BackgroundJob", "BlockingCoordinator", "BlockingEventStream", "Connection", "Coordinator"),
    *("Cluster", "EventStream", "Latency", "Membership", "Request", "RunningHosts", "Status", "ViewStream"),
}
"""Classes whose constructor is left out, because only the library calls it. The same holds for errors."""

WITHOUT_MEMBERS = {"Cluster", "Coordinator", "Constant", "Exponential", "LogNormal", "Recorded", "Uniform"}
"""Classes whose members mirror those of another class, or whose docstring lists the public ones."""

WITHOUT_FIELDS = {"Config"}
"""Classes whose fields have a table elsewhere: `tests/docs/config_table.py` writes it."""
