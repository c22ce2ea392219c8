"""Text tables for command output. Lines are never truncated, so nothing is lost in a narrow terminal or a pipe."""

from __future__ import annotations

import click
from rich import box
from rich.console import Console, RenderableType
from rich.table import Table

_WIDTH_MAX = 1000


def table(*headings: str, title: str | None = None) -> Table:
    """Return an empty table with these column headings."""
    made = Table(
        box=box.SIMPLE_HEAD, show_edge=False, pad_edge=False, padding=(0, 1, 0, 0), title=title, title_justify="left"
    )
    for heading in headings:
        made.add_column(heading, no_wrap=True)
    return made


def show(what: RenderableType) -> None:
    """Print a rich renderable to standard output."""
    console = Console(highlight=False, width=_WIDTH_MAX)
    with console.capture() as captured:
        console.print(what)
    for line in captured.get().splitlines():
        click.echo(line.rstrip())  # rich pads every line to the length of the longest
