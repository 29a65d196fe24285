"""Gives each source file or directory that the manual links to a page of its own.

MyST would offer a file only as a download, and reject a link to a directory.
"""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

from docutils import nodes
from pygments.lexers import find_lexer_class_for_filename
from sphinx import addnodes
from sphinx.application import Sphinx

_linked: set[Path] = set()


def is_download(path: Path) -> bool:
    """Return whether a path is an image or another binary file, which cannot be shown as text."""
    return path.is_file() and (path.suffix == ".svg" or b"\0" in path.read_bytes())


def page_of(app: Sphinx, path: Path) -> str:
    """Return the name of the page that shows a file or directory."""
    return f"source/{path.relative_to(app.srcdir).as_posix()}"


def redirect_links(app: Sphinx, doctree: nodes.document) -> None:
    """Point the links to files and directories at their pages. Sphinx reports those that lead nowhere."""
    page = app.env.docname
    for link in [*doctree.findall(addnodes.download_reference), *doctree.findall(addnodes.pending_xref)]:
        if link.get("refdomain") or link["reftarget"].startswith("#"):
            continue
        path = (app.env.doc2path(page).parent / link["reftarget"]).resolve()
        if path.exists() and not is_download(path):
            _linked.add(path)
            uri = app.builder.get_relative_uri(page, page_of(app, path))
            link.replace_self(nodes.reference("", "", *link[0].children, refuri=uri, internal=True))


def entries_of(directory: Path) -> list[Path]:
    """Return the files and directories to list, without caches and build products."""
    return sorted(
        path
        for path in directory.iterdir()
        if not path.name.startswith((".", "__pycache__")) and not is_download(path)
    )


def collect_pages(app: Sphinx) -> Iterator[tuple[str, dict[str, Any], str]]:
    """Yield a page for each linked path, and for everything in a linked directory."""
    pending, done = sorted(_linked), set()
    while pending:
        path = pending.pop()
        if path in done:
            continue
        done.add(path)
        context: dict[str, Any] = {"title": path.relative_to(app.srcdir).as_posix()}
        if path.is_dir():
            entries = entries_of(path)
            pending += entries
            context["entries"] = {entry.name + "/" * entry.is_dir(): page_of(app, entry) for entry in entries}
        else:
            lexer = find_lexer_class_for_filename(path.name)
            language = lexer.aliases[0] if lexer else "text"
            code = path.read_text("utf-8")
            context["code"] = app.builder.highlighter.highlight_block(code, language, force=True)
        yield page_of(app, path), context, "source.html"


def setup(app: Sphinx) -> None:
    """Register the extension."""
    app.connect("doctree-read", redirect_links, priority=400)  # before Sphinx collects the downloads
    app.connect("html-collect-pages", collect_pages)
