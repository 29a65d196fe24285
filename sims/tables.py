"""Tables of results, for a terminal or Markdown."""

import shutil
from textwrap import fill

from gossipgroups.formatting import tables
from gossipgroups.formatting.tables import shown
from sims.table_layout import Column, lay_out


class Table(tables.Table):
    """The library's table, with the forms that only scripts need."""

    def text(self, width: int | None = None) -> str:
        """Render as plain text. The default width is the terminal's, or 80 columns in a pipe."""
        width = width or shutil.get_terminal_size().columns
        columns = [
            Column(heading, [shown(row[at]) for row in self.rows], self._is_text(at))
            for at, heading in enumerate(self.columns)
        ]
        title, note = (fill(text, width, break_on_hyphens=False) for text in (self.title, self.note))
        return "\n\n".join(filter(None, (title, lay_out(columns, width), note))) + "\n"

    def markdown(self) -> str:
        """Render as Markdown."""
        rules = [":--" if self._is_text(at) else "--:" for at in range(len(self.columns))]
        lines = [self.columns, rules, *(map(shown, row) for row in self.rows)]
        table = "\n".join(
            "| " + " | ".join(cell.replace("|", "\\|") for cell in line) + " |" for line in lines
        )
        return "\n\n".join(part for part in (f"**{self.title}**", table, self.note) if part) + "\n"
