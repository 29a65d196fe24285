"""Recognises a setting that was evidently meant for the keys, the seeds or the cluster's name.

Ignoring or misreading one of these opens the cluster, splits it, or merges it with another, all without a
symptom. No message has the value of an unknown setting, which may be secret.
"""

__lazy_modules__ = ["difflib"]  # only a mistake needs it

import re
from collections.abc import Mapping
from difflib import get_close_matches

from gossipgroups.errors import InvalidValue
from gossipgroups.settings.key_source import NO_KEYS
from gossipgroups.settings.parsing import FALSE_WORDS

PROTECTION = "protection"
"""The purpose of a switch or credential for TLS or a login. Any keys fulfil it."""

_STEMS = {
    "keys": "key keys keyring secret secrets psk",
    "seeds": "seed seeds peer peers host hosts fallback bootstrap url uri",
    "cluster": "cluster namespace db dbname",
    PROTECTION: "ssl tls mtls cert certs certificate ca encrypt encrypted encryption password auth",
}
"""The words that name each purpose. In `cluster_seeds`, the earlier purpose wins."""
_QUALIFIERS = (
    "file files filename path dir directory location name names id list node nodes server servers address "
    "addresses addr addrs ip ips dns env var value data base64 b64 gossip shared private primary initial "
    "default use enable enabled require required client sentinel amp"
)
"""Words that leave a purpose unchanged. `amp` remains of an `&` that a template has escaped for HTML."""
_WORD = "|".join(sorted(" ".join((*_STEMS.values(), _QUALIFIERS)).split(), key=len, reverse=True))
_MAX_NAME_LENGTH = 64
_TYPO_SIMILARITY = 0.75
"""Two swapped letters in a word of four."""

_FAULTS_AT_ENDS = {
    "quotes": "^[\"'`\u2018\u201c]|[\"'`\u2019\u201d]$",
    "whitespace at its start or end": r"^\s|\s$",
}
_FAULTS_IN_NAMES = {
    "a placeholder that was not expanded": (
        r"\$[({A-Za-z_]|\{.*\}|<.*>|%\(|%(?![0-9A-F]{2})[A-Z_]+%"  # not a percent-encoded byte
    ),
    "a comment": r"(^|\s)#",
    **_FAULTS_AT_ENDS,
    "a URL, or an option that needs '?' before it": r"://|[?&;][^=]*=|^\w+=",
}

_ADVICE = {
    "keys": "the cluster's key file is the option 'keys'",
    "seeds": "the seeds follow the scheme, as in gossip://host1,host2/shop",
    "cluster": "the cluster name is the URL's path, as in gossip:///shop",
    PROTECTION: "only a key file protects the traffic, and its option is 'keys'",
}


def purpose_of(name: str, value: object) -> str | None:
    """Return what an unknown setting asks for: "keys", "seeds", "cluster", `PROTECTION` or nothing.

    Its name must consist of words for one of these, in any case, with or without separators and typos.
    """
    if not value or len(name) > _MAX_NAME_LENGTH:
        return None
    text = value.strip().lower() if isinstance(value, str) else None
    if text in ("", *FALSE_WORDS):
        return None
    words = {word for part in re.findall("base64|b64|[a-z]+", name.lower()) for word in _split_words(part)}
    purposes = [purpose for purpose, stems in _STEMS.items() if words.intersection(stems.split())]
    if "" in words or not purposes:
        return None
    if PROTECTION in purposes and not words.isdisjoint(("ssl", "tls", "cert")):
        return PROTECTION  # as in `ssl_keyfile`
    is_random_seed = purposes[0] == "seeds" and text is not None and text.isdecimal()
    return None if is_random_seed else purposes[0]


def _split_words(letters: str) -> list[str]:
    """Return the known words that make up a run of letters, or `[""]` if there are others."""
    words: list[str] = re.findall(_WORD, letters)
    if "".join(words) == letters:
        return words
    names = ("key", "keys", "seed", "seeds", "cluster", "namespace")
    candidates = [name for name in names if abs(len(name) - len(letters)) <= 1]
    return get_close_matches(letters, candidates, n=1, cutoff=_TYPO_SIMILARITY) or [""]


def check_foreign_options(options: Mapping[str, object], *, keys: object) -> None:
    """Raise `InvalidValue` unless these unknown options, such as other tooz drivers', are safe to ignore."""
    has_keys = keys not in (None, NO_KEYS)
    for name, value in options.items():
        purpose = purpose_of(name, value)
        if purpose is not None and not (purpose == PROTECTION and has_keys):
            raise InvalidValue(f"the option {name!r} would be ignored, so remove it; {_ADVICE[purpose]}")


def fault_in_name(name: str) -> str | None:
    """Return what a template, a shell or an editor has evidently left in a cluster's name, if anything."""
    if not re.sub("[\udc80-\udcff]", "", name).isprintable():  # those stand for bytes that are not UTF-8
        return "a control character or an invisible one"
    return next((fault for fault, pattern in _FAULTS_IN_NAMES.items() if re.search(pattern, name)), None)


def trust_program_name(name: str | bytes | None) -> str | bytes | None:
    """Return a name that a program has passed as `bytes`, which are exact, unless an env file has altered it.

    No template expands such a name, and a test's id may contain anything that looks like a placeholder.
    """
    if not isinstance(name, str) or not name.isprintable():
        return name
    return name if any(re.search(fault, name) for fault in _FAULTS_AT_ENDS.values()) else name.encode()
