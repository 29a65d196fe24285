"""Agents that call each other, and a property test in which those calls suffer the same faults as gossip.

    python examples/remote_calls.py              # passes 30 random fault schedules
    python examples/remote_calls.py --defect     # Hypothesis finds a retry that is counted twice

Shops find the ledger through its group, and retry each payment until it is confirmed. The program takes its
transport as an argument: an HTTP client in production, and `gossipgroups.testing.rpc.call` in the test.
Requires the `testing` extra.
"""

import argparse
import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from itertools import count

from hypothesis import given, settings

from gossipgroups import GroupNotCreated, MemberNotJoined, get_coordinator
from gossipgroups.testing import Schedule
from gossipgroups.testing.rpc import call
from gossipgroups.testing.strategies import PATIENT, schedules

HOSTS = ("ledger", "north", "south")
URL = "gossip://ledger:7946/shop?bind=0.0.0.0:7946"
PAYMENTS = 20


class Ledger:
    """Records payments."""

    def __init__(self, has_defect: bool) -> None:
        self.payments: list[str] = []
        self._has_defect = has_defect

    async def run(self) -> None:
        async with get_coordinator(URL, "ledger") as coordinator:
            await coordinator.join_group("ledgers", create=True)
            await asyncio.Event().wait()

    async def record(self, payment: str) -> None:
        await asyncio.sleep(0.2)  # a real ledger would write to its disk here
        # The bug: a call that timed out may still have arrived, so its retry must have no effect.
        if self._has_defect or payment not in self.payments:
            self.payments.append(payment)


async def shop(name: str, post: Callable[[str, str], Awaitable[None]], unconfirmed: list[str]) -> None:
    """Send one payment a second to the ledger. `post` takes the ledger's IP address and the payment."""
    async with get_coordinator(URL, name) as coordinator:
        while True:
            with suppress(GroupNotCreated, MemberNotJoined, ConnectionError, TimeoutError):
                if unconfirmed:
                    ledger = await coordinator.get_member_info("ledgers", "ledger")
                    async with asyncio.timeout(2):
                        await post(ledger.address.host, unconfirmed[0])
                    del unconfirmed[0]
            await asyncio.sleep(1)


def play(schedule: Schedule, has_defect: bool = False) -> None:
    """Check that no payment is ever recorded twice, and that all are recorded once the faults stop."""
    ledger, starts = Ledger(has_defect), count()
    taken: dict[str, list[str]] = {}

    async def post(address: str, payment: str) -> None:
        await call(address, ledger.record, payment)

    async def program(host: str) -> None:
        if host == "ledger":
            await ledger.run()
        else:
            start = next(starts)
            taken[host] = [f"{host}-{start}-{number}" for number in range(PAYMENTS)]
            await shop(host, post, list(taken[host]))

    def no_payment_is_recorded_twice(up: frozenset[str]) -> bool:
        return len(set(ledger.payments)) == len(ledger.payments)

    def all_payments_are_recorded(up: frozenset[str]) -> bool:
        return all(payment in ledger.payments for host in up - {"ledger"} for payment in taken[host])

    schedule.play(
        program,
        backend="asyncio",
        always=no_payment_is_recorded_twice,
        after_calm=all_payments_are_recorded,
        within=60,
    )


@settings(PATIENT, max_examples=30)
@given(schedules(HOSTS, spare=["ledger"]))
def test_every_payment_is_recorded_once(schedule: Schedule) -> None:
    play(schedule)


@settings(PATIENT, max_examples=100)
@given(schedules(HOSTS, spare=["ledger"]))
def find_the_defect(schedule: Schedule) -> None:
    play(schedule, has_defect=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Search for faults that break calls between agents.")
    parser.add_argument("--defect", action="store_true", help="make the ledger count retries")
    logging.getLogger("gossipgroups").setLevel(logging.ERROR)  # the injected faults cause warnings
    if parser.parse_args().defect:
        find_the_defect()
    test_every_payment_is_recorded_once()
    print("passed 30 fault schedules: every payment was recorded once")
