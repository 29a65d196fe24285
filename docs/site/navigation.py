"""Builds the sidebar, and makes the README the site's front page."""

import shutil

from sphinx.application import Sphinx

SECTIONS = {
    "Start": "docs/install docs/tutorial docs/concepts docs/examples docs/comparison",
    "Build": "docs/calling docs/groups docs/jobs docs/messages docs/servers docs/tooz examples/chat/README",
    "Test": "docs/testing-pytest docs/testing docs/simulation",
    "Operate": "docs/deployment docs/kubernetes docs/monitoring docs/networks docs/configuration "
    "docs/security docs/troubleshooting",
    "Reference": "docs/api docs/api-calling docs/api-testing docs/cli docs/process "
    "docs/simulated-network CHANGELOG",
    "Evidence": "docs/results",
    "Internals": "docs/internals/design docs/internals/protocol docs/internals/jobs docs/internals/attacks "
    "docs/internals/simulation docs/internals/histories CONTRIBUTING SECURITY",
}
"""The pages under each caption. A page that is missing here fails the build."""
INDEXES = {"docs/results": "results/*"}
"""The pages that the sidebar nests under an index."""


def append_contents(app: Sphinx, page: str, source: list[str]) -> None:
    """Append a hidden table of contents for each section to the front page, and one to each index."""
    if page == app.config.root_doc:
        for caption, pages in SECTIONS.items():
            lines = ["```{toctree}", ":hidden:", f":caption: {caption}", *pages.split(), "```"]
            source[0] += "\n\n" + "\n".join(lines)
    elif page in INDEXES:
        source[0] += "\n\n" + "\n".join(["```{toctree}", ":hidden:", ":glob:", INDEXES[page], "```"])


def copy_front_page(app: Sphinx, error: Exception | None) -> None:
    """Provide the `index.html` that web servers look for."""
    if error is None:
        shutil.copyfile(app.outdir / f"{app.config.root_doc}.html", app.outdir / "index.html")


def setup(app: Sphinx) -> None:
    """Register the extension."""
    app.connect("source-read", append_contents)
    app.connect("build-finished", copy_front_page)
