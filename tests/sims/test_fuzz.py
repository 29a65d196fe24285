"""A short fuzzing run, and tests that the fuzzer detects injected bugs."""

import random
from collections.abc import Callable
from pathlib import Path

import pytest
from click.testing import CliRunner

from gossipgroups.protocol.messaging.asker import Asker
from gossipgroups.protocol.node import Node
from gossipgroups.protocol.wire.codec import unpack_payload
from gossipgroups.protocol.wire.messages import KINDS as SECTIONS
from sims.fuzz import __main__ as command
from sims.fuzz.campaign import Case
from sims.fuzz.corpus import CORPUS_PATH, payloads
from sims.fuzz.makers import KINDS, shaped
from sims.fuzz.target import Broken, Target, fuzz, fuzz_forged, fuzz_replayed

COUNT = 12_000


@pytest.mark.parametrize("keyed", [False, True], ids=["without keys", "with keys"])
@pytest.mark.parametrize("kind", KINDS)
def test_fuzzed_input_violates_no_invariant(kind: str, keyed: bool) -> None:
    tally = fuzz(KINDS[kind], keyed=keyed, seed=1, count=COUNT)
    assert tally.datagrams == COUNT
    assert tally.processed + tally.refused.total() == COUNT
    if kind == "raw bytes":
        assert tally.processed == 0
    else:
        assert tally.processed > COUNT // 20
        assert len(tally.refused) >= 3
    if KINDS[kind].make is shaped:
        assert tally.requests > 0
        assert tally.replies > 0


def test_forged_datagrams_are_dropped() -> None:
    tally = fuzz_forged(seed=1, count=COUNT)
    assert tally.processed == 0
    assert tally.refused.keys() == {"forged", "size"} or tally.refused.keys() == {"forged"}


@pytest.mark.parametrize("keyed", [False, True], ids=["without keys", "with keys"])
def test_replayed_datagrams_are_dropped(keyed: bool) -> None:
    tally = fuzz_replayed(keyed=keyed, seed=1, count=COUNT)
    assert tally.processed == 0
    assert tally.refused.keys() == {"replayed", "unproved", "for another"}
    assert tally.refused["replayed"] > COUNT // 20


def test_generator_covers_every_section_type() -> None:
    rng = random.Random(1)
    generated = {type(section) for _ in range(400) for section in unpack_payload(shaped(rng))}
    assert generated == set(SECTIONS)


def test_corpus_covers_all_peer_section_types() -> None:
    assert {type(section) for payload in payloads() for section in unpack_payload(payload)} >= set(
        SECTIONS
    ) - {
        # Apart from NotMe, these are exchanged only with observers.
        section
        for section in SECTIONS
        if section.__name__ in ("NotMe", "AskAddress", "YourAddress", "AskGone", "Gone", "ForgetHosts")
        or section.__name__ in ("AskPadding", "Padding")  # only a long download under churn sends these
    }
    assert Path(__file__).parents[1] / "corpus" / "payloads.txt" == CORPUS_PATH


def _raises(node: Node, *arguments: object) -> str | None:
    raise KeyError("injected bug")


def _counts_nothing(node: Node, *arguments: object) -> str | None:
    return "lost"


def _accepts_everything(node: Node, *arguments: object) -> str | None:
    return None


@pytest.mark.parametrize(
    ("fault", "rule"),
    [(_raises, "was raised"), (_counts_nothing, "not counted"), (_accepts_everything, "attacker")],
)
@pytest.mark.harness
def test_fuzzer_detects_injected_bug(
    monkeypatch: pytest.MonkeyPatch, fault: Callable[..., str | None], rule: str
) -> None:
    target = Target(keyed=True, seed=1)
    monkeypatch.setattr(Node, "receive", fault)
    with pytest.raises(Broken, match=rule) as caught:
        target.feed(b"\x02datagram", must_drop=True)
    assert caught.value.datagram == b"\x02datagram"


@pytest.mark.harness
def test_fuzzer_detects_state_change_by_dropped_datagram(monkeypatch: pytest.MonkeyPatch) -> None:
    target = Target(keyed=False, seed=1)
    real = Node.receive

    def mutating_receive(node: Node, datagram: bytes, *arguments: object) -> str | None:
        reason = real(node, datagram, *arguments)  # type: ignore[arg-type]
        node.state.forget(node.state.replica.groups["g"])
        return reason

    monkeypatch.setattr(Node, "receive", mutating_receive)
    with pytest.raises(Broken, match="changed the state"):
        target.feed(b"no datagram")


@pytest.mark.harness
def test_fuzzer_detects_call_that_outlives_its_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Asker, "_end_expired", lambda self, now: None)
    with pytest.raises(Broken, match="open after its timeout"):
        fuzz(KINDS["raw bytes"], keyed=False, seed=1, count=2000)


def test_command_prints_summary() -> None:
    result = CliRunner().invoke(command.main, ["--datagrams", "50", "--jobs", "1"])
    assert result.exit_code == 0, result.output
    assert "550 datagrams" in result.output
    assert "no violations" in result.output


def test_command_prints_offending_datagram_and_exits_1(monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(case: Case) -> None:
        raise Broken("a rule", b"\xab\xcd")

    monkeypatch.setattr(command, "run_batch", broken)
    result = CliRunner().invoke(command.main, ["--datagrams", "50", "--jobs", "1"])
    assert result.exit_code == 1
    assert "a rule: abcd" in result.output


def test_batches_are_importable_by_workers() -> None:
    """Workers unpickle by qualified name, which fails for anything defined in `__main__`."""
    assert {vars(command)["run_batch"].__module__, Case.__module__} == {"sims.fuzz.campaign"}
