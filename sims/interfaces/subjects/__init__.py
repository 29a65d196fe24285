"""The sections of the benchmark. Each is a module of this package, whose `measure` yields its rows."""

from typing import NamedTuple


class Section(NamedTuple):
    """What is known of a section without importing it, because its packages may be missing."""

    title: str
    heading: str
    """Of the table's first column. It is unique, because the manual's tables are found by their headers."""
    packages: tuple[str, ...] = ()
    programs: tuple[str, ...] = ()


_REDIS = ("redis-server",)
_HTTP = ("httpx2", "uvicorn")
_WEB = ("httpx2", "prometheus_client", "starlette")

SECTIONS = {
    "summary": Section("The main ratios", "what", ("kinship", "redis", "tooz"), _REDIS),
    "start": Section("The start of a process", "start", ("kinship", "redis", "tooz"), _REDIS),
    "idle": Section("An idle process", "idle process", ("kinship",)),
    "footprint": Section("The footprint of a minimal program", "footprint", ("kinship",)),
    "reads": Section("Reads and owners", "read", ("kinship", "redis", "tooz"), _REDIS),
    "changes": Section("Joins, leaves and updates", "change", ("redis", "tooz"), _REDIS),
    "growth": Section("Many groups, streams and watches", "operation"),
    "messages": Section("Asks on loopback", "ask", ("redis",), _REDIS),
    "pacing": Section("Concurrent asks of one node, in virtual time", "burst"),
    "encryption": Section("Encrypted and plain traffic", "traffic"),
    "calls": Section("Calls through a transport", "call", _HTTP),
    "server": Section("Sealed and plain servers", "request", _HTTP),
    "jobs": Section("Jobs", "job", ("kinship",)),
    "periodic": Section("Periodic jobs", "ticks"),
    "named_keys": Section("Operating a job with named keys", "named keys", ("kinship", *_WEB)),
    "probes": Section("Readiness probes", "probe", ("starlette", *_HTTP)),
    "doors": Section("A cold start without seed daemons, in a simulation", "cold start"),
    "stop": Section("The stop on SIGTERM", "stop"),
    "web": Section("Web endpoints", "endpoint", _WEB),
    "commands": Section("Commands", "command", programs=("serf",)),
    "simulation": Section("Simulations", "simulation"),
}
