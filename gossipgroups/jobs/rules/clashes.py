"""Decides whose calls fail when different functions are offered as one job, because both omit the key.

That also happens to unrelated programs that choose the same key, and both omit the cluster's name.

Each such call publishes a *fingerprint* of its function. Fingerprints *clash* only if they prove that the
functions differ, so that neither another way to start a program nor an edit of a function's body is refused.
A claim without a fingerprint clashes with nothing.
"""

from collections.abc import Collection, Iterable
from hashlib import blake2b

from gossipgroups.jobs.rules.record import Claim, Participant

_NAME, _PACKAGE, _REVISION, _POSITION = slice(0, 4), slice(4, 6), slice(6, 10), slice(10, 12)
"""The hashes in a fingerprint. Only that of a lambda has the last two."""
_UNKNOWN_PACKAGE = bytes(2)


def make_fingerprint(name: str, package: str, revision: str = "", position: str = "") -> bytes:
    """Return the fingerprint of a function. A script has no `package`, although its file may be in one.

    Lambdas share their name, and an edit may move them. Their `position` therefore tells them apart only
    within one `revision` of their source.
    """
    fingerprint = _hash(name, _NAME) + (_hash(package, _PACKAGE) if package else _UNKNOWN_PACKAGE)
    if revision:
        fingerprint += _hash(revision, _REVISION) + _hash(position, _POSITION)
    return fingerprint


def without_position(fingerprint: bytes) -> bytes:
    """Return a fingerprint in which all lambdas of one module are alike."""
    return fingerprint[: _PACKAGE.stop]


def _hash(text: str, part: slice) -> bytes:
    return blake2b(text.encode(errors="backslashreplace"), digest_size=part.stop - part.start).digest()


def clash(first: bytes, second: bytes) -> bool:
    """Return whether two fingerprints belong to different functions."""
    if first == second or not first or not second:
        return False
    packages = {first[_PACKAGE], second[_PACKAGE]} - {_UNKNOWN_PACKAGE}
    are_other_lambdas = first[_REVISION] == second[_REVISION] and first[_POSITION] != second[_POSITION]
    return first[_NAME] != second[_NAME] or len(packages) > 1 or are_other_lambdas


def loses_clash(own: Claim, others: Collection[Participant], *, is_published: bool) -> bool:
    """Return whether this node's calls must fail, because another function has the job.

    A call that nobody has seen yet gives way. Otherwise the function that has run wins, and then the lower
    fingerprint. A loser never starts to run, so two nodes cannot both lose, however outdated their views.
    """
    claims = [other.claim for other in others if other.claim.fingerprint and not other.claim.has_returned]
    opponents = [claim for claim in claims if clash(own.fingerprint, claim.fingerprint)]
    if not opponents:
        return False
    allies = [claim for claim in claims if not clash(own.fingerprint, claim.fingerprint)]
    if is_published:
        allies.append(own)
    return not allies or _precedence(opponents) < _precedence(allies)


def _precedence(claims: Iterable[Claim]) -> tuple[bool, bytes]:
    return min((not (claim.running or claim.epoch), claim.fingerprint) for claim in claims)


def without_opponents(fingerprint: bytes, others: Collection[Participant]) -> list[Participant]:
    """Return the claims as they will be once the calls of other functions have failed.

    Those calls then neither get shards nor win conflicts, and their shards stay claimed until they end.
    """
    return [_withdrawn(other) if clash(fingerprint, other.claim.fingerprint) else other for other in others]


def _withdrawn(other: Participant) -> Participant:
    ended = other.claim._replace(is_candidate=False, has_returned=False, drain=0)
    return other._replace(claim=ended._replace(waiting=0, running=0, loading=0, stopping=ended.claimed))
