"""Coverage-guided fuzzing with atheris: `python -m sims.fuzz.guided`.

atheris generates the inputs and `target.py` checks them. On a violation, atheris saves the input and prints
the file name; `python -m sims.fuzz.guided FILE` reproduces it.
"""

from __future__ import annotations

import importlib
import random
import sys
import tempfile
from pathlib import Path

import atheris

with atheris.instrument_imports(include=["gossipgroups"]):
    for _module in ("node", "wire.codec", "wire.seal", "registers"):
        importlib.import_module(f"gossipgroups.protocol.{_module}")

from sims.fuzz.corpus import payloads
from sims.fuzz.target import Target

TARGETS = (Target(keyed=False, seed=1), Target(keyed=True, seed=2))
RUNS = 200_000
"""Default number of inputs, unless `-runs=` is given."""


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
        files = [argument for argument in sys.argv[1:] if not argument.startswith("-")]
        if not files:
            rng = random.Random(1)
            for number, payload in enumerate(payloads()):
                Path(folder, f"{number:04}").write_bytes(bytes((rng.randrange(256),)) + payload)
            files = [folder]
        options = [argument for argument in sys.argv[1:] if argument.startswith("-")]
        if not any(argument.startswith("-runs=") for argument in options):
            options.append(f"-runs={RUNS}")
        atheris.Setup([sys.argv[0], "-max_len=1500", *options, *files], fuzz_one)
        atheris.Fuzz()


if __name__ == "__main__":
    main()
