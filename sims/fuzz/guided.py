"""Coverage-guided fuzzing with atheris: `python -m sims.fuzz.guided`.

atheris generates the inputs and `target.py` checks them. On a violation, atheris saves the input and prints
the file name; `python -m sims.fuzz.guided FILE` reproduces it.
"""

import importlib
import random
import sys
import tempfile
from pathlib import Path

import atheris

from sims.scripts.catalogue import announce, expand_quick

RUNS = 200_000
"""Default number of inputs, unless `-runs=` is given."""
ARGUMENTS = [f"-runs={RUNS}", *expand_quick("sims.fuzz.guided", sys.argv[1:])]
"""libFuzzer uses the last value of an option."""

if __name__ == "__main__":  # before the instrumentation, which prints a line for each module
    _runs = [argument.partition("=")[2] for argument in ARGUMENTS if argument.startswith("-runs=")]
    announce("sims.fuzz.guided", f"up to {_runs[-1]} inputs")

with atheris.instrument_imports(include=["gossipgroups"]):
    for _module in ("node", "wire.codec", "wire.seal", "registers"):
        importlib.import_module(f"gossipgroups.protocol.{_module}")

from sims.fuzz.corpus import payloads  # noqa: E402  (after the instrumentation)
from sims.fuzz.target import Target  # noqa: E402

TARGETS = (Target(keyed=False, seed=1), Target(keyed=True, seed=2))


def fuzz_one(data: bytes) -> None:
    """Test one input. Its first byte selects the target, and whether the rest is authenticated."""
    target = TARGETS[data[0] & 1] if data else TARGETS[0]
    if data[:1] > b"\x7f":
        target.feed(data[1:], must_drop=True)
    else:
        target.feed(*target.seal_for(data[1:], random.Random(data)))
    target.turn(data)


def main() -> None:
    """Run atheris on the recorded corpus, forwarding command-line options."""
    with tempfile.TemporaryDirectory() as folder:
        files = [argument for argument in ARGUMENTS if not argument.startswith("-")]
        if not files:
            rng = random.Random(1)
            for number, payload in enumerate(payloads()):
                Path(folder, f"{number:04}").write_bytes(bytes((rng.randrange(256),)) + payload)
            files = [folder]
        options = [argument for argument in ARGUMENTS if argument.startswith("-")]
        atheris.Setup([sys.argv[0], "-max_len=1500", *options, *files], fuzz_one)
        atheris.Fuzz()


if __name__ == "__main__":
    main()
