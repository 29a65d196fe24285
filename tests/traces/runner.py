"""Runs the commands of a scenario on real coordinators in virtual time, and fills in their traces."""

import shlex
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import trio
import trio.testing

import gossipgroups
from gossipgroups.events import GroupEvent, NodeEvent
from gossipgroups.protocol.wire.codec import unpack_payload
from gossipgroups.protocol.wire.header import unpack_header
from gossipgroups.protocol.wire.messages import Accusations, Ack, Ping, Rumours, Section
from gossipgroups.protocol.wire.seal import TaggedSeal
from gossipgroups.testing import Constant, Line, SimulatedNetwork
from tests.traces.sections import Names, describe

SCENARIOS = sorted(Path(__file__).parent.glob("*.txt"))
HOSTS = ("a", "b", "c", "d")
CLUSTER, GROUP, PORT = "traces", "workers", 7946
LATENCY = 0.001
SEPARATOR = "----"


@dataclass
class Record:
    """Something that a host did or observed. `sections` are those of a datagram that it sent to `target`."""

    time: float
    host: str
    text: str = ""
    target: str = ""
    sections: list[Section] = field(default_factory=list)


class Network(SimulatedNetwork):
    """Records datagrams without their redundant rumours, ICMP errors and the changes of TCP connections."""

    def __init__(self) -> None:
        super().__init__(hosts=HOSTS, line=Line(latency=Constant(LATENCY)))
        self.records: list[Record] = []
        self.names: Names = {}
        self._hosts = {self.address(host): host for host in HOSTS}
        self._gossiped: set[tuple[str, object, str]] = set()
        self._udp.on_send = self._record_datagram

    def record(self, host, text):
        self.records.append(Record(trio.current_time(), host, text))

    def _record_datagram(self, packet):
        header, payload = TaggedSeal(CLUSTER).open(packet.datagram)
        host, target = self._hosts[packet.source.host], self._hosts[packet.target.host]
        self.names[unpack_header(header).sender] = host
        fate = "" if self._udp.medium.passes(packet.source.host, packet.target.host) else "(lost)"
        sections = []
        for section in unpack_payload(payload):
            if not isinstance(section, Rumours | Accusations):
                sections.append(section)
            elif news := [rumour for rumour in section[0] if (target, rumour, fate) not in self._gossiped]:
                self._gossiped |= {
                    key for rumour in news for key in ((host, rumour, ""), (target, rumour, fate))
                }
                sections.append(type(section)(news))
        self.records.append(Record(trio.current_time(), host, fate, target, sections))

    def connections(self, datagrams, config):
        connections = super().connections(datagrams, config)
        host = self._hosts[datagrams.address.host]

        def report_errors(read=datagrams.refused):
            for address, _ in (errors := read()):
                self.record(host, f"ICMP: the port of {self._hosts[address.host]} is closed")
            return errors

        def report_changes(read=connections.changes):
            for attempt, change in (changes := read()):
                self.record(host, f"TCP to {self._hosts[attempt.listener.host]}: {change.name.lower()}")
            return changes

        datagrams.refused, connections.changes = report_errors, report_changes
        return connections


class Commands:
    """Each public method is a command of the scenario files. Only `wait` takes virtual time."""

    def __init__(self, network: Network, nursery: trio.Nursery) -> None:
        self._network = network
        self._nursery = nursery
        self._programs: dict[str, tuple[gossipgroups.Coordinator, trio.Nursery]] = {}
        self.hidden: tuple[str, ...] = ()
        self.followed: tuple[str, ...] = HOSTS

    async def start(self, *hosts):
        """Open a coordinator on each host. The seed is `a`."""
        for host in hosts:
            self._nursery.start_soon(self._network.run, host, self._program, host)

    async def join(self, *hosts):
        """Call `join_group`."""
        for host in hosts:
            self._call(host, "join_group", lambda coordinator: coordinator.join_group(GROUP, create=True))

    async def run_shards(self, host, count):
        """Call `run_shards`, with a job that takes 10 ms to clean up."""

        async def job(shard):
            self._network.record(host, f"shard {shard} starts")
            try:
                await trio.sleep_forever()
            finally:
                self._network.record(host, f"shard {shard} is cancelled")
                with trio.CancelScope(shield=True):
                    await trio.sleep(0.01)
                self._network.record(host, f"shard {shard} has ended")

        self._call(
            host, "run_shards", partial(gossipgroups.run_shards, group_id=GROUP, count=int(count), job=job)
        )

    async def answer(self, host, topic, seconds):
        """Register a handler that takes this long to return its host's name."""

        async def handler(sender, value):
            self._network.record(host, f"handler of {topic} starts")
            await trio.sleep(float(seconds))
            return host

        self._programs[host][0].answer(GROUP, topic, handler)

    async def ask(self, host, topic):
        """Call `ask`."""

        async def call(coordinator):
            replies = await coordinator.ask(GROUP, topic)
            return f"values={dict(sorted(replies.values.items()))} failed={replies.failed}"

        self._call(host, "ask", call)

    async def kill(self, host):
        """Kill a process. Its host stays up."""
        self._network.crash(host)

    async def partition(self, *hosts):
        """Separate these hosts from the others."""
        self._network.partition(hosts)

    async def cut(self, source, target):
        """Drop the datagrams of one direction."""
        self._network.cut(source, target, both=False)

    async def heal(self):
        """End all partitions and cuts."""
        self._network.heal()

    async def wait(self, seconds):
        """Let time pass."""
        await trio.sleep(float(seconds))

    async def follow(self, *hosts):
        """Limit this block's trace to what these hosts send and observe."""
        self.followed = hosts

    async def hide(self, *texts):
        """Omit from this block's trace the sections, and then the lines, that contain one of these texts."""
        self.hidden = texts

    async def _program(self, host):
        opening = gossipgroups.open_coordinator(
            host, bind=f"0.0.0.0:{PORT}", seeds=[f"a:{PORT}"], cluster=CLUSTER
        )
        async with opening as coordinator, coordinator.events() as events, trio.open_nursery() as nursery:
            self._network.record(host, "open_coordinator returns")
            self._programs[host] = coordinator, nursery
            async for event in events:
                self._network.record(host, _describe_event(event))

    def _call(self, host, name, function):
        coordinator, nursery = self._programs[host]

        async def call():
            result = await function(coordinator)
            self._network.record(host, f"{name} returns {result}")

        nursery.start_soon(call)


def rewrite(scenario: str) -> str:
    """Run a scenario, and return its text with the actual trace below each separator."""
    blocks = [block.partition(f"\n{SEPARATOR}") for block in scenario.strip().split("\n\n")]
    traces = trio.run(
        _run, [block[0] for block in blocks], clock=trio.testing.MockClock(autojump_threshold=0)
    )
    texts = [
        "\n".join([commands + separator, *(trace if separator else ())])
        for (commands, separator, _), trace in zip(blocks, traces, strict=True)
    ]
    return "\n\n".join(texts) + "\n"


async def _run(blocks: list[str]) -> list[list[str]]:
    spans = []
    with Network() as network:
        async with trio.open_nursery() as nursery:
            commands = Commands(network, nursery)
            for block in blocks:
                began, first = trio.current_time(), len(network.records)
                commands.hidden, commands.followed = (), HOSTS
                for line in block.splitlines():
                    if words := shlex.split(line, comments=True):
                        await getattr(commands, words[0])(*words[1:])
                records = [record for record in network.records[first:] if record.host in commands.followed]
                spans.append((began, records, commands.hidden))
            await trio.sleep(10 * LATENCY)  # for the acks of the last probes
            nursery.cancel_scope.cancel()
    idle = _idle_probes(network.records)
    return [
        [
            f"{(record.time - began) * 1000:7.1f}  {text}"
            for record in records
            if id(record) not in idle and (text := _format(record, hidden, network.names))
        ]
        for began, records, hidden in spans
    ]


def _idle_probes(records: list[Record]) -> set[int]:
    """Return the `id` of each ping and ack of a successful probe that carried nothing else."""
    pings, idle = {}, set()
    for record in records:
        match record.sections:
            case [Ping(number)]:
                pings[record.host, number] = record
            case [Ack(number)] if (record.target, number) in pings and not record.text:
                idle |= {id(record), id(pings[record.target, number])}
    return idle


def _format(record: Record, hidden: tuple[str, ...], names: Names) -> str:
    def shown(*texts):
        return " ".join(text for text in texts if not any(part in text for part in hidden))

    if not record.target:
        return shown(f"{record.host}       {record.text}")
    sections = shown(*(describe(section, names) for section in record.sections))
    return sections and shown(f"{record.host} -> {record.target}  {sections} {record.text}".rstrip())


def _describe_event(event) -> str:
    if isinstance(event, GroupEvent):
        details = [getattr(event, "member_id", event.group_id), getattr(event, "reason", None)]
        details.append(None if event.converged else "not converged")
    else:
        details = [event.name if isinstance(event, NodeEvent) else None]
    return f"event {type(event).__name__}({', '.join(filter(None, details))})"
