"""What all plots share: a title that states the result, and one legend, below the panels."""

from textwrap import fill
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from matplotlib.figure import Figure

TITLE_WIDTH = 100
LEGEND_WIDTH = 135
"""Both in characters, for a figure of nine inches."""
HANDLE_WIDTH = 9
LEGEND_ROW_INCHES = 0.2


def finish(figure: Figure, title: str) -> None:
    """Add the title and the legend. A label must have the same style in every panel."""
    figure.suptitle(fill(title, TITLE_WIDTH), fontsize="large")
    handles = {
        label: handle
        for axes in figure.axes
        for handle, label in zip(*axes.get_legend_handles_labels(), strict=True)
    }
    if handles:
        columns = max(1, LEGEND_WIDTH // (HANDLE_WIDTH + max(map(len, handles))))
        rows = -(-len(handles) // columns)
        figure.set_figheight(figure.get_figheight() + LEGEND_ROW_INCHES * rows)
        figure.legend(
            handles.values(),
            handles,
            loc="outside lower center",
            ncols=-(-len(handles) // rows),
            frameon=False,
        )
