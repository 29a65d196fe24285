"""The library's rules as a policy of the grid. It reports the same events as the transports."""

from itertools import count

from gossipgroups.calling.rules.choice import Need, choose, find_rivals
from gossipgroups.calling.rules.health import CANCELLED, Attempt, Failure, failure_of_status
from gossipgroups.ownership import encode_key
from tests.calling.rules.grid.references import ATTEMPTS, UNSENT
from tests.calling.rules.queueing import members_of


class Ours:
    def __init__(self, world, random):
        self.world, self.random = world, random
        self.members = members_of(world.names, random)
        self.by_name = {member.name: member for member in self.members}
        self.attempts = {}
        """The open calls, with their attempts."""
        self.numbers = count(1)

    def start(self, call):
        now = self.world.now
        key = None if call.key is None else encode_key(call.key)
        need = Need(key=key, tried=[self.by_name[name] for name in call.tried])
        member = choose(self.members, need, len(self.attempts), now, self.random)
        member.open_call(call, next(self.numbers), now)
        self.attempts[call] = Attempt(now, key)
        return member.name

    def on_headers(self, call):
        if (failure := failure_of_status(call.status)) is not None:
            self._record(call, failure)

    def on_data(self, call):
        if failure_of_status(call.status) is None:
            self.by_name[call.member].health.record_success(self.attempts[call], self.world.now)

    def on_end(self, call):
        if failure_of_status(call.status) is None:
            self.by_name[call.member].health.record_completion(self.attempts[call])
        self._release(call)

    def on_error(self, call, kind):
        is_cancelled = kind in ("cancelled", "gave up")  # the library cannot tell them apart
        self._record(call, CANCELLED if is_cancelled else Failure(kind, is_outage=True))
        self._release(call)
        return kind in UNSENT and len(call.tried) < ATTEMPTS

    def _release(self, call):
        self.by_name[call.member].calls.remove(call)
        del self.attempts[call]

    def _record(self, call, failure):
        member = self.by_name[call.member]
        rivals = find_rivals(member, self.members, None)
        if member.health.record_failure(failure, self.attempts[call], self.world.now, rivals):
            self.world.warn(member.name)
