"""Sends questions to addresses, and notes what comes back: answers, and what the network reports.

A node ignores most of these reports, because they prove nothing. Here they tell a closed port from a
firewall.
"""

from __future__ import annotations

import errno
import math
import os
import random
import socket
import sys
from collections.abc import Collection
from contextlib import suppress

import trio

from gossipgroups.config import FILLED_BYTES
from gossipgroups.diagnostics.contacts import HEADERS, Contact, Tcp, Trouble
from gossipgroups.diagnostics.questions import Answer, Ask, Question, Questions
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.keys import KeyRing
from gossipgroups.transport.udp.binding import IP_MTU_DISCOVER, IP_PMTUDISC_DONT
from gossipgroups.transport.udp.interface import MAX_BATCH, family, numeric
from gossipgroups.transport.udp.kernel import (
    ERROR_MESSAGES,
    ERROR_SPACE,
    EXTENDED_ERROR,
    ORIGIN_ICMP,
    ORIGIN_ICMP6,
    hear_errors,
)

REPEAT_SECONDS = 0.25
"""Time after which a question without an answer is repeated."""
ANSWER_SECONDS = 2.0
"""How long an address may take to answer."""
FURTHER_SECONDS = 1.0
"""How long it may take to answer what it will probably not answer."""
ROUND_TRIPS = 20
"""Questions that are sent at once to see how many are lost."""
SIZES = range(128, FILLED_BYTES, 32)
"""Sizes of datagrams that are tried if a full one does not pass as a whole."""

# From linux/in.h: sets "don't fragment", and ignores what is known of the path.
_IP_PMTUDISC_PROBE = 3
# ICMP codes of "destination unreachable" by which firewalls reject (RFC 1812, RFC 4443).
_PROHIBITED = {ORIGIN_ICMP: (9, 10, 13), ORIGIN_ICMP6: (1, 5, 6)}
_TROUBLES = {
    errno.ECONNREFUSED: Trouble.CLOSED,
    errno.EPERM: Trouble.FORBIDDEN_HERE,
    errno.EACCES: Trouble.FORBIDDEN_HERE,
    errno.ENETUNREACH: Trouble.NO_ROUTE,
    errno.EADDRNOTAVAIL: Trouble.NO_ROUTE,
    errno.EHOSTUNREACH: Trouble.NO_HOST,
}


async def contact_all(
    bound: Address, addresses: Collection[Address], cluster: str, ring: KeyRing | None
) -> dict[Address, Contact]:
    """Find out who answers at these addresses, which all have the family of `bound`. Raises `OSError`."""
    contacts: dict[Address, Contact] = {}
    prober = Prober(bound, Questions(cluster, ring, random.SystemRandom(), os.urandom))

    async def contact(address: Address) -> None:
        contacts[address] = await _contact(prober, address)

    try:
        async with trio.open_nursery() as receiving:
            receiving.start_soon(prober.receive)
            async with trio.open_nursery() as nursery:
                for address in addresses:
                    nursery.start_soon(contact, address)
            receiving.cancel_scope.cancel()
    finally:
        prober.close()
    return contacts


async def _contact(prober: Prober, address: Address) -> Contact:
    ours = Question(Ask.OURS, address)
    asked = [ours]
    tcp: Tcp | None = None
    lost, takes_full, largest = 0.0, True, math.inf
    await prober.ask(asked, ANSWER_SECONDS)
    if ours not in prober.answers:
        if address not in prober.troubles:
            asked += [Question(ask, address) for ask in prober.questions.ways()]
            await prober.ask(asked, FURTHER_SECONDS)
            tcp = await connect(address)
    elif not prober.answers[ours][0].is_own:
        lost = await prober.count_lost(ours)
        full = Question(Ask.OURS, address, FILLED_BYTES)
        whole = full._replace(whole=True)
        await prober.ask([full, whole], ANSWER_SECONDS)
        takes_full = full in prober.answers
        if whole not in prober.answers:
            smaller = [whole._replace(size=size) for size in SIZES]
            await prober.ask(smaller, FURTHER_SECONDS)
            passed = max((each.size for each in smaller if each in prober.answers), default=0)
            largest = max(passed, prober.mtus.get(address.host, 0) - HEADERS[6 if ":" in address.host else 4])
    trouble, reporter = prober.troubles.get(address, (None, ""))
    return Contact(
        address=address,
        answers={each.ask: prober.answers[each][0] for each in asked if each in prober.answers},
        unread_key=prober.unread.get(address, ""),
        trouble=trouble,
        reporter=reporter,
        tcp=tcp,
        lost=lost,
        takes_full=takes_full,
        largest_whole=largest,
    )


async def connect(address: Address) -> Tcp:
    """Try a TCP connection, and close it at once."""
    with trio.socket.socket(family(address), socket.SOCK_STREAM) as sock:
        with trio.move_on_after(FURTHER_SECONDS):
            try:
                await sock.connect(tuple(address))
            except ConnectionRefusedError:
                return Tcp.REFUSED
            except OSError:
                return Tcp.UNREACHABLE
            return Tcp.ACCEPTED
        return Tcp.SILENT


class Prober:
    """A UDP socket that asks, for one trio run. `receive` must run meanwhile."""

    def __init__(self, bound: Address, questions: Questions) -> None:
        """Bind the address. Raises `OSError`."""
        self.questions = questions
        self.answers: dict[Question, list[Answer]] = {}
        self.unread: dict[Address, str] = {}
        """The key ids of answers that cannot be read."""
        self.troubles: dict[Address, tuple[Trouble, str]] = {}
        """What the network or this machine reports of an address, and which host reports it."""
        self.mtus: dict[str, int] = {}
        """The MTU of the path to a host, if a router or this machine has said it."""
        self._news = trio.lowlevel.ParkingLot()
        self._socket = socket.socket(family(bound), socket.SOCK_DGRAM)
        try:
            self._socket.setblocking(False)
            self._hears_errors = hear_errors(self._socket)
            if self._socket.family == socket.AF_INET6:
                self._socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            self._socket.bind(bound)
        except BaseException:
            self._socket.close()
            raise

    def close(self) -> None:
        """Close the socket."""
        self._socket.close()

    async def ask(self, questions: Collection[Question], seconds: float) -> None:
        """Ask until each question has an answer, or there is trouble with its address, or time is up."""
        with trio.move_on_after(seconds):
            while waiting := [each for each in questions if not self._is_over(each)]:
                for question in waiting:
                    self._send(question)
                with trio.move_on_after(REPEAT_SECONDS):
                    while not all(map(self._is_over, waiting)):
                        await self._news.park()

    def _is_over(self, question: Question) -> bool:
        return question in self.answers or question.address in self.troubles

    async def count_lost(self, question: Question) -> float:
        """Repeat a question that was answered many times. Returns the share of answers that are missing."""
        answers = self.answers[question]
        before = len(answers)
        for _ in range(ROUND_TRIPS):
            self._send(question)
        with trio.move_on_after(ANSWER_SECONDS):
            while len(answers) < before + ROUND_TRIPS:
                await self._news.park()
        return max(0.0, 1 - (len(answers) - before) / ROUND_TRIPS)

    async def receive(self) -> None:
        """Receive answers until cancelled."""
        while True:
            await trio.lowlevel.wait_readable(self._socket)
            self._receive()
            self._news.unpark_all()

    def _send(self, question: Question) -> None:
        if self._socket.family == socket.AF_INET and sys.platform == "linux":
            option = _IP_PMTUDISC_PROBE if question.whole else IP_PMTUDISC_DONT
            with suppress(OSError):  # a sandbox may forbid it
                self._socket.setsockopt(socket.IPPROTO_IP, IP_MTU_DISCOVER, option)
        for datagram in self.questions.make(question, trio.current_time()):
            try:
                self._socket.sendto(datagram, question.address)
            except BlockingIOError:
                pass  # it is repeated
            except OSError as error:
                # If the error queue has something, it is about another datagram. This one is repeated.
                if not self._read_errors() and error.errno in _TROUBLES:
                    self.troubles.setdefault(question.address, (_TROUBLES[error.errno], ""))

    def _receive(self) -> None:
        for _ in range(MAX_BATCH):
            try:
                datagram_untrusted, place = self._socket.recvfrom(65_535)
            except BlockingIOError:
                break
            except OSError:  # about a datagram that was sent
                continue
            for answer in self.questions.read(datagram_untrusted, trio.current_time()):
                if answer.question is None:
                    self.unread[numeric(place)] = answer.key_id
                else:
                    self.answers.setdefault(answer.question, []).append(answer)
        self._read_errors()

    def _read_errors(self) -> bool:
        """Read what the network reports. Returns whether there was anything."""
        found = False
        while self._hears_errors:
            try:
                _, messages, _, place = self._socket.recvmsg(0, ERROR_SPACE, socket.MSG_ERRQUEUE)
            except OSError:  # the queue is empty
                break
            found = True
            for level, kind, body in messages:
                if (level, kind) in ERROR_MESSAGES and len(body) >= EXTENDED_ERROR.size and place:
                    self._note_error(numeric(place), body)
        return found

    def _note_error(self, address: Address, body: bytes) -> None:
        code, origin, _, icmp_code, _, info, _ = EXTENDED_ERROR.unpack_from(body)
        trouble = Trouble.FORBIDDEN if icmp_code in _PROHIBITED.get(origin, ()) else _TROUBLES.get(code)
        if code == errno.EMSGSIZE:
            self.mtus[address.host] = info
        elif trouble is not None:
            self.troubles.setdefault(address, (trouble, _reporter(body[EXTENDED_ERROR.size :])))


def _reporter(packed: bytes) -> str:
    """Return the host that has sent an ICMP message, from the address after the extended error."""
    with suppress(ValueError, OSError):
        if int.from_bytes(packed[:2], sys.byteorder) == socket.AF_INET6:
            return socket.inet_ntop(socket.AF_INET6, packed[8:24])
        return socket.inet_ntop(socket.AF_INET, packed[4:8])
    return ""
