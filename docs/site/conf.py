"""Sphinx configuration. `tox -e docs` builds the site in `build/docs`.

The source directory is the whole checkout, so that relative links mean the same on the site as in the files.
The pages contain no Sphinx directives; the extensions beside this file supply what those would.
"""

import sys
import tomllib
from pathlib import Path

HERE = Path(__file__).parent
sys.path.insert(0, str(HERE))

_project = tomllib.loads((HERE.parents[1] / "pyproject.toml").read_text("utf-8"))["project"]
project = _project["name"]
release = _project["version"]
language = "en"

extensions = ["myst_parser", "diagrams", "navigation", "source_pages"]
root_doc = "README"
include_patterns = ["README.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md"]
include_patterns += ["docs/*.md", "docs/*/*.md", "examples/*/README.md"]

myst_heading_anchors = 6
myst_fence_as_directive = ["mermaid"]
smartquotes = False  # it would turn the hyphens of an option into a dash
highlight_language = "text"

html_theme = "furo"
html_title = f"{project} {release}"
html_copy_source = False
html_show_copyright = False
html_use_index = False
html_static_path = ["static"]
html_css_files = ["site.css"]
templates_path = ["templates"]
