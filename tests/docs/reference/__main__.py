import sys

from tests.docs.reference.entries import ROOT, gaps_of
from tests.docs.reference.outline import PAGES
from tests.docs.reference.pages import entries_of, text_of

for page in PAGES:
    (ROOT / "docs" / page.file).write_text(text_of(page), "utf-8")
gaps = [f"{page.file}: {gap}" for page in PAGES for entry in entries_of(page) for gap in gaps_of(entry)]
sys.exit("\n".join(gaps) or None)
