"""Generates the three pages of the reference from the docstrings.

`python -m tests.docs.reference` rewrites only these pages, and lists what the docstrings fail to describe.
`outline.py` orders the names by task. A docstring is Markdown with Google's sections:

- `Args:` and `Attributes:` describe each argument and attribute, unless the text names it in backticks. An
  attribute may have a docstring of its own instead.
- `Returns:`, `Yields:` and `Raises:` are optional.
- `Example:` is a whole program, which `test_pages.py` runs.
- Any other section, such as `During a stop:`, is a paragraph with that title.
- A path such as `docs/jobs.md#fencing-tokens` becomes a link, as does a public name in backticks.
- `:meta private:` hides a member that only the library uses.
"""
