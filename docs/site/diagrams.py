"""Handles the code fences that Pygments does not know: Mermaid diagrams, and the protocol's byte listings.

The site carries Mermaid's single-file build, which `tox -e docs` installs. Unlike the modules that
sphinxcontrib-mermaid imports, it needs no other host, and also loads from a `file:` URL.
"""

import sys
from html import escape
from pathlib import Path
from typing import Any

from docutils import nodes
from pygments.lexers.special import TextLexer
from sphinx.application import Sphinx
from sphinx.config import Config
from sphinx.util.docutils import SphinxDirective

MERMAID = Path(sys.prefix, "node_modules", "@mermaid-js", "tiny")


class Diagram(SphinxDirective):
    """A Mermaid diagram, which shows its source until `diagrams.js` has drawn it."""

    has_content = True

    def run(self) -> list[nodes.Node]:
        """Return the diagram's element."""
        source = escape("\n".join(self.content))
        return [nodes.raw("", f'<pre class="mermaid">{source}</pre>', format="html")]


def copy_mermaid(app: Sphinx, config: Config) -> None:
    """Publish the whole package, which includes its licences."""
    config.html_static_path.append(str(MERMAID))


def add_scripts(app: Sphinx, page: str, template: str, context: dict[str, Any], doctree: Any) -> None:
    """Load Mermaid only where it is needed, because it has 3 MB."""
    if 'class="mermaid"' in context.get("body", ""):
        app.add_js_file("dist/mermaid.tiny.js", loading_method="defer")
        app.add_js_file("diagrams.js", loading_method="defer")


def setup(app: Sphinx) -> None:
    """Register the extension."""
    app.add_directive("mermaid", Diagram)
    for language in ("datagram", "register", "section"):
        app.add_lexer(language, TextLexer)
    app.connect("config-inited", copy_mermaid)
    app.connect("html-page-context", add_scripts)
