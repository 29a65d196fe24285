"""Checks what every experiment's plot must have."""

from matplotlib.colors import to_hex
from matplotlib.lines import Line2D


def checked_plot(experiment, rows):
    """Return the plot, after checking its title, its legend and that each style of line has one meaning."""
    figure = experiment.draw(rows)
    figure.draw_without_rendering()
    (title,), (legend,) = [text for text in figure.texts if not text.get_rotation()], figure.legends
    assert title.get_text() != experiment.title
    assert any(map(str.isdigit, title.get_text())), "the title states a result"
    for box in (title.get_window_extent(), legend.get_window_extent()):
        assert 0 <= box.x0 < box.x1 <= figure.bbox.x1
        assert not any(box.overlaps(axes.bbox) for axes in figure.axes)
    meanings = {
        (label, (to_hex(line.get_color()), line.get_linestyle(), line.get_marker()))
        for axes in figure.axes
        for line, label in zip(*axes.get_legend_handles_labels(), strict=True)
        if isinstance(line, Line2D)
    }
    assert len(meanings) == len(dict(meanings)) == len({style for _, style in meanings}), meanings
    assert not any(axes.get_legend() for axes in figure.axes)
    return figure
