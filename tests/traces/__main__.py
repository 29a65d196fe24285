"""Rewrite the expected traces: `python -m tests.traces`."""

from tests.traces.runner import SCENARIOS, rewrite

for path in SCENARIOS:
    old = path.read_text("utf-8")
    new = rewrite(old)
    path.write_text(new, "utf-8")
    print(f"{path.name}: {'unchanged' if new == old else 'rewritten; check that its comments still hold'}")
