"""Rewrites all stored output, and wraps the prose of the pages: `python -m tests.samples`."""

from collections.abc import Callable
from pathlib import Path

from sims.fuzz import corpus
from tests.docs import config_table, samples, wrapping
from tests.docs.reference import outline, pages
from tests.traces import runner

COMMAND = "python -m tests.samples"
STORED: dict[Path, Callable[[str], str]] = {
    **dict.fromkeys(runner.SCENARIOS, runner.rewrite),
    corpus.CORPUS_PATH: lambda _: corpus.file_content(),
    config_table.PAGE: config_table.updated,
    **{samples.ROOT / "docs" / page.file: lambda _, page=page: pages.text_of(page) for page in outline.PAGES},
    samples.SIMULATION: samples.with_tables,
    samples.TESTING: samples.with_failure_report,
}
"""For each file, the function that turns its text into the current text."""


def main() -> None:
    for path, update in STORED.items():
        old = path.read_text("utf-8")
        new = update(old)
        if new != old:
            path.write_text(new, "utf-8")
        outcome = "unchanged" if new == old else "rewritten; read the diff, and the text around it"
        print(f"{path.relative_to(samples.ROOT)}: {outcome}")
    for path in wrapping.PAGES:
        path.write_text(wrapping.wrapped(path.read_text("utf-8")), "utf-8")


if __name__ == "__main__":
    main()
