"""Runs the tooz driver that the option `locks` names, and keeps its password out of errors.

An error that quotes a URL hides everything from the first place where a password could begin: a login, a
`password=` option or a nested URL. If it is unclear where the value of `locks` begins and ends, the URL is
rejected without being quoted.
"""

import re
from collections.abc import Callable
from functools import partial
from urllib.parse import unquote, unquote_plus

import tooz
from tooz import coordination

from gossipgroups.process.green_threads import SIGNAL_INTERVAL

_HOST = r"(\[[\w:.%]+\]|[\w.%-]*)(:\d+)?"
_URL = re.compile(rf"file:///.*|[\w+.-]+://((?P<login>[^/?#\[\]]*)@)?{_HOST}(,{_HOST})*([/?][^@#]*)?")
"""In other URLs, a driver could take part of the password for a host, port or database, and report it."""


class LockProvider:
    """The second coordinator, whose `driver` provides the locks. All methods raise `tooz.ToozError`."""

    def __init__(self, url: str, member_id: bytes) -> None:
        if url.lower().startswith("gossip:"):
            raise tooz.ToozError("cannot take locks from gossip://; set 'locks' to the URL of another driver")
        if (match := _URL.fullmatch(re.sub(r"([?&]\w*password=)[^&#]*", r"\1", url))) is None:
            raise tooz.ToozError(
                "cannot parse 'locks' (hidden, as it may contain a password); expected file:///directory or "
                "driver://user:password@host:port/path, with none of / ? # [ ] in the password and no @ in "
                "the path. Percent-encode it once inside a URL, but not as a keyword"
            )
        self._scheme = url.partition(":")[0]
        self._user = (match["login"] or "").partition(":")[0]
        passwords = [(match["login"] or "").split(":", 1)[-1], *re.findall("password=([^&]*)", url)]
        self._secrets = {
            decode(each) for each in passwords if each for decode in (str, unquote, unquote_plus)
        }
        self._create = partial(self._call, "load", lambda: coordination.get_coordinator(url, member_id))
        self.driver: coordination.CoordinationDriver = self._create()

    def start(self) -> None:
        """Connect. Locks can expire without heartbeats, which programs need not send to `gossip://`."""
        self._call("start", partial(self.driver.start, start_heart=True))

    def stop(self) -> None:
        """Disconnect, unless that has been done."""
        # tooz would wait without a timeout, for a heartbeat that retries until its server returns.
        self.driver.heart.stop()
        while self.driver.heart.is_alive():
            self.driver.heart.wait(SIGNAL_INTERVAL)
        try:
            if self.driver.is_started:
                self._call("stop", self.driver.stop)
        except tooz.ToozError:
            self.driver = self._create()  # the old one would refuse the next start
            raise

    def _call[T](self, action: str, function: Callable[[], T]) -> T:
        try:
            return function()
        except Exception as error:
            is_connection = isinstance(error, coordination.ToozConnectionError)
            reason = f"{type(error).__name__}: {error}"
        if self._user:  # always, or a hidden user name would reveal that it equals the password
            reason = re.sub(rf"""(?<=['"]){re.escape(self._user)}(?=['"])""", "<hidden>", reason)
        for secret in sorted(self._secrets, key=len, reverse=True):
            reason = reason.replace(repr(secret)[1:-1], "<hidden>").replace(secret, "<hidden>")
        # Outside the handler, because even `from None` keeps the original in `__context__`.
        raise (coordination.ToozConnectionError if is_connection else tooz.ToozError)(
            f"cannot {action} the lock driver {self._scheme!r}: {reason}; check the option 'locks', and that "
            "driver's packages and server"
        )
