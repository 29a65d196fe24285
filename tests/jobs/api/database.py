"""Work that fails on command, for the tests of outages and reports."""


class Database:
    """Work that needs a database, which some hosts or some parts of the work cannot use."""

    def __init__(self, cluster, time_to_fail=0.05):
        self.down_for, self.attempts = set(), 0
        self._cluster, self._time_to_fail = cluster, time_to_fail

    async def use(self, host, part):
        self.attempts += 1
        await self._cluster.sleep(self._time_to_fail if {host, part} & self.down_for else 0.05)
        hosts = self._cluster.running.setdefault(part, [])
        if not {host, part} & self.down_for:
            hosts.append(host)
            self._cluster.starts.append(part)
            try:
                while not {host, part} & self.down_for:
                    await self._cluster.sleep(1)
            finally:
                hosts.remove(host)
        raise ConnectionError("the database is down")
