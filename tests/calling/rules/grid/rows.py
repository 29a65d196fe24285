"""The rows of the grid: each situation under each kind of traffic.

The constants of the rules were tuned on `TUNING`. `HELD_OUT` has other parameters, which were chosen before
the tuning, and only judged after it.
"""

from dataclasses import dataclass


@dataclass(frozen=True)
class Traffic:
    members: int
    callers: int
    slots: int
    """The calls on which a member works at a time. Others wait in its queue."""
    work: float
    """The mean seconds of work in a call."""
    load: float
    seconds: float
    timeout: float = 5.0
    first_data: float = 0.0
    """For a stream, the seconds of work before its first data. Its headers come at once."""
    keys: int = 0
    spread: float = 0.4
    """The sigma of the work's log-normal distribution."""


@dataclass(frozen=True)
class Situation:
    bad: float = 0.0
    """The share of requests that any member answers with 500."""
    slow: float = 0.0
    """The share that times out on any member."""
    cancelled: float = 0.0
    """The share whose user gives up before the first data."""
    fault: str = ""
    faulty: float = 0.0
    """The share of members that have the fault, but at least one."""
    amount: float = 1.0
    """The share of their calls that fail, or the factor by which they are slower."""
    span: tuple = (0.2, 0.6)
    """When the fault begins and ends, as shares of the run."""
    cancels: bool = False
    """Whether callers cancel a call at their time limit, instead of getting a timeout from httpx."""
    overload: float = 0.0
    refusal: int = 429
    """In an overload, the status of a member without a free slot."""


@dataclass(frozen=True)
class Row:
    situation_name: str
    traffic_name: str
    situation: Situation
    traffic: Traffic

    def __str__(self):
        return f"{self.situation_name} {self.traffic_name}"


def _rows(situations, kinds_of_traffic):
    return [
        Row(situation_name, traffic_name, situation, traffic)
        for situation_name, situation in situations.items()
        for traffic_name, traffic in kinds_of_traffic.items()
    ]


TUNING = _rows(
    {
        "healthy": Situation(),
        "bad-3%": Situation(bad=0.03),
        "bad-30%": Situation(bad=0.3),
        "slow-3%": Situation(slow=0.03),
        "slow-30%": Situation(slow=0.3),
        "cancelled": Situation(cancelled=0.2),
        "refuses": Situation(fault="refuses"),
        "503": Situation(fault="503"),
        "503-half": Situation(fault="503", amount=0.5),
        "503-alternate": Situation(fault="alternates"),
        "503-among-bad": Situation(fault="503", bad=0.2),
        "hangs": Situation(fault="hangs"),
        "hangs-in-body": Situation(fault="hangs in body", cancels=True),
        "breaks-in-body": Situation(fault="breaks in body"),
        "slower": Situation(fault="slower", amount=5),
        "overload-429": Situation(overload=1.2),
        "overload-503": Situation(overload=1.2, refusal=503),
        "most-down": Situation(fault="503", faulty=0.75),
        "all-down": Situation(fault="503", faulty=1, span=(0.2, 0.4)),
    },
    {
        "pair": Traffic(members=2, callers=1, slots=4, work=0.2, load=0.35, seconds=150),
        "busy": Traffic(members=4, callers=1, slots=2, work=0.2, load=0.6, seconds=130),
        "callers": Traffic(members=4, callers=8, slots=2, work=0.2, load=0.55, seconds=150),
        "large": Traffic(members=20, callers=8, slots=2, work=1.2, load=0.65, seconds=150, timeout=15),
        "rare": Traffic(members=4, callers=1, slots=2, work=1, load=0.0125, seconds=4000, timeout=15),
        "streams": Traffic(4, 1, slots=40, work=60, load=0.55, seconds=750, timeout=20, first_data=0.5),
        "keys": Traffic(members=4, callers=1, slots=2, work=0.2, load=0.4, seconds=150, keys=200),
        "keyed-streams": Traffic(
            4, 8, slots=60, work=60, load=0.5, seconds=1100, timeout=20, first_data=0.5, keys=200
        ),
    },
)

HELD_OUT = _rows(
    {
        "healthy": Situation(),
        "bad-10%": Situation(bad=0.1),
        "bad-45%": Situation(bad=0.45),
        "slow-1%": Situation(slow=0.01),
        "slow-12%": Situation(slow=0.12),
        "cancelled-35%": Situation(cancelled=0.35),
        "unreachable": Situation(fault="unreachable", span=(0.3, 0.65)),
        "503": Situation(fault="503", span=(0.1, 0.7)),
        "503-third": Situation(fault="503", amount=0.33),
        "503-two-members": Situation(fault="503", faulty=0.4, amount=0.7),
        "503-among-slow": Situation(fault="503", slow=0.05),
        "hangs-and-cancels": Situation(fault="hangs", cancels=True),
        "hangs-in-body": Situation(fault="hangs in body", span=(0.25, 0.7)),
        "breaks-in-body": Situation(fault="breaks in body", amount=0.8),
        "slower": Situation(fault="slower", amount=3),
        "overload-429": Situation(overload=1.5),
        "overload-503": Situation(overload=1.1, refusal=503),
        "most-down": Situation(fault="refuses", faulty=0.67),
        "all-down": Situation(fault="503", faulty=1, span=(0.3, 0.55)),
    },
    {
        "trio": Traffic(members=3, callers=2, slots=3, work=0.3, load=0.4, seconds=180, spread=0.7),
        "busy": Traffic(members=6, callers=1, slots=4, work=0.5, load=0.5, seconds=140, timeout=8),
        "callers": Traffic(members=5, callers=12, slots=3, work=0.4, load=0.45, seconds=200),
        "large": Traffic(members=30, callers=4, slots=2, work=1.5, load=0.5, seconds=160, timeout=20),
        "rare": Traffic(members=3, callers=1, slots=2, work=2, load=0.05, seconds=3000, timeout=20),
        "streams": Traffic(5, 2, slots=20, work=25, load=0.5, seconds=700, timeout=15, first_data=1),
        "keys": Traffic(members=6, callers=2, slots=3, work=0.3, load=0.35, seconds=160, keys=500),
        "keyed-streams": Traffic(
            3, 3, slots=50, work=40, load=0.45, seconds=900, timeout=15, first_data=0.8, keys=300
        ),
    },
)
