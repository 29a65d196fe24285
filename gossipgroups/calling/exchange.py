"""The course of one HTTP request through its attempts, shared by both transports. It does no I/O."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any

from gossipgroups.calling.arguments import check_key
from gossipgroups.calling.choice import Member, Need, Where, find_accepted
from gossipgroups.calling.health import Failure, describe_error, failure_of_status
from gossipgroups.calling.router import Call, Router
from gossipgroups.calling.sessions import SESSION_HEADER, find_session, prefix_of, remove_prefix
from gossipgroups.errors import CoordinatorClosed
from gossipgroups.ownership import OwnedKey
from gossipgroups.protocol.ids import Address

FIRST_CONNECT_TIMEOUT = 2.0
"""Seconds for a connection, before another member is tried. It doubles with each timeout, for slow links."""
DEFAULT_PATIENCE = 30.0
"""Seconds in which to find a member and connect to it, for a request without a connect timeout."""
ATTEMPTS = 3
"""A request that may be repeated gets this many. One that was never sent gets more while time remains."""


@lru_cache(maxsize=1024)
def _url_at(http: Any, scheme: str, address: Address, target: bytes) -> Any:
    """Return a member's URL. Parsing it again for each request would be a third of the transport's cost."""
    return http.URL(f"{scheme}://{address}{target.decode('ascii')}")


@dataclass(frozen=True, slots=True)
class Route:
    """What the requests of one transport share."""

    router: Router
    host: str
    where: Where | None
    key: Callable[[Any], OwnedKey | None] | None
    has_default_pools: bool
    session_posts: dict[Call, str] = field(default_factory=dict)
    """The sent, open POSTs that belong to an MCP session, with its id."""


class Exchange:
    """One request, from the first choice of a member until its response is closed.

    `http` is the request's package: httpx or httpx2.
    """

    call: Call
    """The current attempt."""

    def __init__(self, route: Route, http: Any, request: Any, clock: Callable[[], float]) -> None:
        if request.url.host != route.host:  # or another host's credentials would go to a member
            raise http.UnsupportedProtocol(
                f"cannot send a request for the host {request.url.host!r} to group {route.router.group!r}, "
                f"whose transport serves {route.host!r}; correct the URL or host=, or reach other hosts too "
                f"with mounts={{'all://{route.host}': transport}}"
            )
        self.http = http
        self._route, self._router, self._request, self._clock = route, route.router, request, clock
        self._key = None if route.key is None else check_key(route.key(request))
        self._session: str | None = find_session(request.headers.raw)
        self._timeouts: dict[str, float | None] = request.extensions.get("timeout", {})
        patience = self._timeouts.get("connect")
        self._patience = DEFAULT_PATIENCE if patience is None else patience
        self._deadline = clock() + self._patience
        # The caller's own inner transport may connect again, as for HTTP/2 or its own retries.
        self._may_stop_tracing = route.has_default_pools and "trace" not in request.extensions
        self._tried: list[Member] = []
        self._refusing: set[Member] = set()
        self._connect_timeout = FIRST_CONNECT_TIMEOUT
        self._last_error: Exception | None = None
        self._is_connecting = self._has_sent = self._has_outcome = False

    @property
    def remaining(self) -> float:
        """The seconds that are left to find a member."""
        return self._deadline - self._clock()

    # Before the reply.

    def begin_attempt(self) -> bool:
        """Open `call`, or return false if the request must wait for a member. Raises if it has failed."""
        now = self._clock()
        try:
            member = self._find_member(now)
        except CoordinatorClosed as error:
            cannot_call = self.http.ConnectError(f"cannot call group {self._router.group!r}: {error}")
            raise self._last_error or cannot_call from error
        if member is None:
            if self._last_error is not None:
                raise self._last_error
            if now >= self._deadline:
                raise self.http.ConnectError(self._router.explain_absence(self._route.where))
            return False
        self.call = self._router.begin(member, now)
        self._connect_timeout = max(self._connect_timeout, member.connect_timeout)
        self._is_connecting = self._has_sent = self._has_outcome = False
        return True

    def outgoing_request(self, trace: Callable[[str, Any], object]) -> Any:
        """Return the request for the member. Its Host header and its name in TLS remain the group's."""
        original, address = self._request, self.call.member.address
        request = self.http.Request(
            original.method,
            _url_at(self.http, original.url.scheme, address, original.url.raw_path),
            headers=original.headers,
            stream=original.stream,
            extensions={
                "sni_hostname": original.url.raw_host.decode("ascii"),
                **original.extensions,
                "timeout": {**self._timeouts, "connect": min(self._connect_timeout, self._patience)},
                "trace": trace,
            },
        )
        if not self._route.has_default_pools and isinstance(original.stream, self.http.ByteStream):
            request.read()  # the caller's transport may use `content`, for example to sign the request
        self._extensions: dict[str, Any] = request.extensions
        if self._session is not None:
            request.headers[SESSION_HEADER] = remove_prefix(self._session)
        return request

    def note_progress(self, event: str) -> None:
        """Learn from an event of httpx's `trace` extension whether the member may have the request."""
        if event == "connection.connect_tcp.started":
            self._is_connecting = True
        elif event.endswith(".send_request_headers.started"):
            self._has_sent = True
            self._note_session_post()
            if self._may_stop_tracing:
                self._extensions.pop("trace", None)  # eight more events would follow

    def loss_error(self) -> Exception:
        """Return the error for a wait that was ended because the member's node is dead."""
        is_unsent = self._is_connecting and not self._has_sent
        error: Exception = self.http.ConnectError("") if is_unsent else self.http.ReadError("")
        return error

    def fail_attempt(self, error: BaseException) -> bool:
        """End an attempt that got no reply. Return whether the request may have another."""
        if not isinstance(error, Exception):
            # A caller with a time limit of its own cancels every call to a member that hangs.
            self._record(Failure("the caller gave up before the reply", is_outage=False))
        self.fail(error)
        if not isinstance(error, self.http.TransportError):
            return False
        self._last_error = error
        self._tried.append(self.call.member)
        has_attempts = len(self._tried) < ATTEMPTS
        if not self._is_unsent(error):
            return has_attempts and self._is_safe_to_repeat(error)
        is_timeout = isinstance(error, self.http.ConnectTimeout)
        if is_timeout:
            self._connect_timeout = min(2 * self._connect_timeout, self._patience)
            # Otherwise every probe of a distant member would time out too, and it would be avoided for ever.
            self.call.member.connect_timeout = self._connect_timeout
            if self._holds_session(self.call.member):
                return self.remaining > 0  # another member's 404 would end a session that may be intact
        if not is_timeout or self.remaining <= 0:
            self._refusing.add(self.call.member)
        return has_attempts or self.remaining > 0

    # From the reply on.

    def accept(self, response: Any) -> None:
        """Note the status and the headers of the member's reply."""
        self._note_session_post()  # an inner transport may not report its progress
        name = self.call.member.name
        response.extensions["member_id"] = name
        if (failure := failure_of_status(response.status_code)) is not None:
            self._record(failure)
        if (session := find_session(response.headers.raw)) is not None:
            response.headers[SESSION_HEADER] = prefix_of(name) + session

    def fail(self, error: BaseException) -> None:
        """End the call. If the error is the member's, count it, and name the member in its message."""
        self.release()
        http = self.http
        if not isinstance(error, http.TransportError):
            return
        is_dead = self.call.is_cut_off or self.call.lost.done()
        reason = "its node was declared dead" if is_dead else describe_error(error)
        if not isinstance(error, http.PoolTimeout | http.LocalProtocolError | http.UnsupportedProtocol):
            self._record(Failure(reason, is_outage=True))
        self._has_outcome = True
        member = self._router.describe(self.call.member)
        error.args = (f"the call to {member} failed: {reason}; {self._advice_for(error)}",)

    def finish(self) -> None:
        """End the call, because its response is closed."""
        self.release()
        if not self._has_outcome:
            self._has_outcome = True
            self._router.record_success(self.call)

    def release(self) -> None:
        """Stop counting the call as open. This takes no lock, so a finaliser may call it."""
        self._router.end(self.call)
        self._route.session_posts.pop(self.call, None)

    def _find_member(self, now: float) -> Member | None:
        members = self._router.members()
        if self._refusing:
            members = [member for member in members if member not in self._refusing]
        if self._session is not None and (issuer := self._find_issuer(self._session, members)) is not None:
            return issuer
        return self._router.choose(members, Need(self._route.where, self._key, self._tried), now)

    def _find_issuer(self, session: str, members: Sequence[Member]) -> Member | None:
        """Return a session's member. If that is gone, another's 404 tells the client to start anew."""
        # A tool that is finishing on a member that has left may still need the client's answers.
        for call, its_session in self._route.session_posts.copy().items():
            if its_session == session and call.member not in self._refusing and not call.lost.done():
                return call.member
        issuers = [member for member in members if self._holds_session(member)]
        accepted, _ = find_accepted(issuers, self._route.where)
        return accepted[0] if accepted else None

    def _note_session_post(self) -> None:
        """Call this only after sending, or unsent POSTs would keep each other with a member that is gone."""
        if self._session is not None and self._request.method == "POST":
            self._route.session_posts[self.call] = self._session

    def _holds_session(self, member: Member) -> bool:
        return self._session is not None and self._session.startswith(prefix_of(member.name))

    def _is_unsent(self, error: BaseException) -> bool:
        # An inner transport with retries of its own may fail to connect after it has sent the request.
        return isinstance(error, self.http.ConnectError | self.http.ConnectTimeout) and not self._has_sent

    def _is_safe_to_repeat(self, error: BaseException) -> bool:
        http, request = self.http, self._request
        was_cut_off = isinstance(error, http.NetworkError | http.RemoteProtocolError)
        can_resend_body = isinstance(request.stream, http.ByteStream)
        return request.method in ("GET", "HEAD") and was_cut_off and can_resend_body

    def _advice_for(self, error: BaseException) -> str:
        if self._is_unsent(error):
            return "nothing was sent; check that its server is reachable there, and its certificate if any"
        if isinstance(error, self.http.PoolTimeout):
            return "nothing was sent; close unused responses, or raise the limits of the inner transport"
        if isinstance(error, self.http.LocalProtocolError | self.http.UnsupportedProtocol):
            return "correct the request"
        if isinstance(error, self.http.TimeoutException):
            return "the request may have taken effect; check the member, or raise the client's timeout"
        return "the request may have taken effect, so repeat it only if that is safe"

    def _record(self, failure: Failure) -> None:
        if not self._has_outcome:
            self._has_outcome = True
            self._router.record_failure(self.call, failure, self._clock())
