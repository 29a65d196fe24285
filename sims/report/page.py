"""Builds the self-contained HTML page from the template and the results.

All inserted text is escaped, and the content security policy blocks all requests.
"""

from base64 import b64encode
from collections.abc import Iterator, Sequence
from html import escape
from importlib.resources import files
from string import Template

from sims.report.results import Found, Missing


def page(found: Sequence[Found], missing: Sequence[Missing]) -> str:
    """Return the page's HTML."""
    return Template(files(__package__).joinpath("page.html").read_text("utf-8")).substitute(
        style=files("gossipgroups.testing.page").joinpath("page.css").read_text("utf-8"),
        contents="".join(_contents(found, missing)),
        experiments="".join(part for result in found for part in _experiment(result)),
    )


def _contents(found: Sequence[Found], missing: Sequence[Missing]) -> Iterator[str]:
    yield '<section id="experiments"><h2>Experiments</h2>'
    if found:
        yield '<nav aria-label="Experiments"><ul>'
        for result in found:
            name = escape(result.experiment.name)
            yield f'<li><a href="#{name}">{name}</a>: {escape(result.experiment.title)}</li>'
        yield "</ul></nav>"
    if missing:
        yield "<p>Missing results:</p><ul class='missing'>"
        for gap in missing:
            yield f"<li>{escape(gap.name)}, {escape(gap.why)}: <code>{escape(gap.command)}</code></li>"
        yield "</ul>"
    yield "</section>"


def _experiment(result: Found) -> Iterator[str]:
    experiment = result.experiment
    yield f'<section id="{escape(experiment.name)}"><h2>{escape(experiment.title)}</h2>'
    for paragraph in filter(None, experiment.about.split("\n\n")):
        yield f"<p>{escape(paragraph)}</p>"
    yield f"<p>Compared with: {escape(experiment.source)}</p>"
    yield f'<p class="facts"><code>{escape(result.command)}</code><br>{escape(result.facts)}</p>'
    for table in result.tables:
        yield f'<div class="scroll">{table.html()}</div>'
    # Embed plots as images, so that their SVG ids cannot clash.
    plot = b64encode(result.plot).decode("ascii")
    yield f'<img class="plot" alt="Plot: {escape(experiment.title)}" src="data:image/svg+xml;base64,{plot}">'
    yield "</section>"
