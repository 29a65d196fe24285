"""A nightly job that bills three customers, with five everyday bugs, and the property that they break."""

import asyncio
from collections import Counter
from datetime import UTC, datetime

from gossipgroups import get_coordinator, run_every

CUSTOMERS = ("acme", "globex", "initech")
QUERY_TIME, MAIL_TIME = 0.05, 0.4


class Services:
    """The database and the mail server, which survive all faults."""

    def __init__(self):
        self.rows = set()
        self.invoices = Counter()
        self._mail_keys = set()

    async def has(self, row):
        await asyncio.sleep(QUERY_TIME)
        return row in self.rows

    async def insert(self, row):
        await asyncio.sleep(QUERY_TIME)
        self.rows.add(row)

    async def delete(self, row):
        await asyncio.sleep(QUERY_TIME)
        self.rows.discard(row)

    async def mail(self, customer, key=None):
        """Send an invoice, unless the customer has had one with this key."""
        await asyncio.sleep(MAIL_TIME)
        if key is None or (customer, key) not in self._mail_keys:
            self._mail_keys.add((customer, key))
            self.invoices[customer] += 1


async def correct(tick, services, memory):
    if not await services.has(tick):
        for customer in CUSTOMERS:
            await services.mail(customer, key=tick)
        await services.insert(tick)


async def now_for_the_tick(tick, services, memory):
    await correct(datetime.now(UTC).replace(microsecond=0), services, memory)


async def not_idempotent(tick, services, memory):
    if not await services.has(tick):
        for customer in CUSTOMERS:
            await services.mail(customer)
        await services.insert(tick)


async def marked_done_first(tick, services, memory):
    if not await services.has(tick):
        await services.insert(tick)
        for customer in CUSTOMERS:
            await services.mail(customer, key=tick)


async def lock_without_expiry(tick, services, memory):
    if not await services.has("lock"):
        await services.insert("lock")
        try:
            await correct(tick, services, memory)
        finally:
            await services.delete("lock")


async def progress_in_memory(tick, services, memory):
    for customer in CUSTOMERS:
        if (tick, customer) not in memory:
            await services.mail(customer)
            memory.add((tick, customer))


BUGS = (now_for_the_tick, not_idempotent, marked_done_first, lock_without_expiry, progress_in_memory)


def play(schedule, bill, within=40):
    services, completed = Services(), set()

    async def program(host):
        memory = set()

        async def job(tick):
            await bill(tick, services, memory)
            completed.add(tick)

        async with get_coordinator() as coordinator:
            await coordinator.join_group("billing", create=True)
            await run_every(coordinator, "billing", "0 3 * * *", job, key="invoices")

    def each_customer_is_billed_once(up):
        return not completed or services.invoices == dict.fromkeys(CUSTOMERS, len(completed))

    schedule.play(program, backend="asyncio", after_calm=each_customer_is_billed_once, within=within)
