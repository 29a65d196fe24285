"""The pages' prose has one width, and wrapping it changes no page's meaning."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from markdown_it import MarkdownIt

from tests.docs.wrapping import PAGES, ROOT, WIDTH, wrapped

WORDS = ["word", "a-longer-word", "`a code span`", "[a link](to.md)", "-", "+", "1.", "#", ">", "|", "="]


def test_every_page_is_wrapped():
    texts = {str(page.relative_to(ROOT)): page.read_text("utf-8") for page in PAGES}
    assert [name for name, text in texts.items() if wrapped(text) != text] == [], (
        "run `python -m tests.samples`"
    )


@given(
    st.sampled_from(["", "- ", "1. ", "> ", "- first\n  - "]), st.lists(st.sampled_from(WORDS), min_size=40)
)
def test_wrapping_keeps_the_meaning(prefix, words):
    page = f"{prefix}Begin {' '.join(words)}\n"
    render = MarkdownIt("commonmark").enable("table").render
    assert render(wrapped(page)).split() == render(page).split()
    assert wrapped(wrapped(page)) == wrapped(page)


def test_long_prose_is_wrapped():
    assert max(map(len, wrapped("word " * 100).splitlines())) in range(WIDTH - 5, WIDTH + 1)


@pytest.mark.parametrize("form", ["```\n{}\n```", "| a |\n|---|\n| {} |", "# {}", "<!-- {} -->"])
def test_other_blocks_stay_as_they_are(form):
    page = form.format("word " * 100)
    assert wrapped(page) == page
