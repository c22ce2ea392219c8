"""Draws a workload's ratios as a horizontal bar chart in SVG. Needs matplotlib, from the `load` extra.

The axis is logarithmic and the bars start at 1, so that "twice as fast" and "half as fast" have equal length. The same
measurements and matplotlib version always give the same file.
"""

from __future__ import annotations

from pathlib import Path

import matplotlib
from matplotlib.figure import Figure

from loadtest.report.results import Measurement, fingerprint, format_ratio

# The background is transparent. These medium tones are readable on both white and near-black pages.
_TEXT, _BETTER, _WORSE = "#787f87", "#58a6e8", "#f0a04b"
_GALERA = "#b9a3d6"
STYLE = {
    "svg.fonttype": "none",  # text stays text, which keeps the files small
    "svg.hashsalt": "boreal",  # element IDs are otherwise random
    "font.sans-serif": ["DejaVu Sans"],
    "font.size": 9,
    "text.color": _TEXT,
    "axes.labelcolor": _TEXT,
    "axes.edgecolor": _TEXT,
    "xtick.color": _TEXT,
}
_ROW_INCHES = 0.22


def draw(title: str, measurements: list[Measurement], path: Path) -> None:
    """Write the chart to `path`, with one bar per measurement in the order of the table, and one for Galera."""
    has_galera = all(each.galera for each in measurements)
    bars = [bar for each in measurements for bar in (each, each.of_galera) if bar]
    rows: list[float] = list(range(len(bars)))
    if has_galera:
        rows = [0.75 * row + 0.4 * (row // 2) for row in rows]  # a measurement's two bars stand together
    ratios = [each.ratio for each in bars]
    lows, highs = [min(each.ratios) for each in bars], [max(each.ratios) for each in bars]

    # The logarithmic axis reaches at least from 0.5 to 2. A wide one has ticks only at powers of ten.
    left, right = min(0.5, *lows) / 1.15, max(2.0, *highs) * 1.15
    steps = (1, 2, 5) if right / left < 300 else (1,)
    ticks = [tick for power in range(-4, 5) for step in steps if left <= (tick := step * 10.0**power) <= right]

    with matplotlib.rc_context(STYLE):
        figure = Figure(figsize=(5, _ROW_INCHES * (rows[-1] + 1.5)))
        axes = figure.add_axes((0, 0, 1, 1), xscale="log", xlim=(left, right), ylim=(rows[-1] + 0.75, -0.75))

        # A bar grows from 1, which is parity with PostgreSQL. Its whisker spans the ratios of the single rounds.
        colors = [_BETTER if ratio >= 1 else _WORSE for ratio in ratios]
        if has_galera:
            colors = [_BETTER, _GALERA] * len(measurements)
        drawn = axes.barh(rows, [ratio - 1 for ratio in ratios], left=1, height=0.7, color=colors)
        if has_galera:
            axes.legend(drawn[:2], ["Boreal", "MariaDB with Galera"], loc="lower right", frameon=False)
        axes.hlines(rows, lows, highs, color=_TEXT, linewidth=1.2)
        axes.plot(lows + highs, [*rows, *rows], "|", color=_TEXT, markersize=6)
        axes.axvline(1, color=_TEXT, linewidth=1.2)

        # The names stand in the left margin, and the ratios in the right one.
        margin = axes.get_yaxis_transform()
        for index, (row, each) in enumerate(zip(rows, bars, strict=True)):
            if not (has_galera and index % 2):
                axes.text(-0.02, row + 0.375 * has_galera, each.name, transform=margin, ha="right", va="center")
            axes.text(1.02, row, format_ratio(each.ratio), transform=margin, va="center")

        axes.set_xticks(ticks, [f"{tick:g}" for tick in ticks])
        axes.set_yticks([])
        axes.minorticks_off()
        axes.tick_params(labeltop=len(rows) > 20)
        axes.grid(axis="x", color=_TEXT, alpha=0.25)
        axes.set_axisbelow(True)
        axes.spines[["left", "right", "top"]].set_visible(False)
        axes.set_title(title, fontweight="bold")
        meaning = "a system is faster than PostgreSQL" if has_galera else "Boreal is better"
        axes.set_xlabel(f"Ratio to PostgreSQL (logarithmic). Above 1, {meaning}.")

        # Without a date, the same measurements give the same file.
        metadata = {"Date": None, "Creator": None, "Title": title, "Identifier": fingerprint(measurements)}
        figure.savefig(path, format="svg", transparent=True, bbox_inches="tight", metadata=metadata)
