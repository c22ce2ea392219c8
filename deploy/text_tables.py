"""Tables for people. A line is as long as what it says: neither a terminal, which wraps it, nor a pipe loses anything."""

from __future__ import annotations

import click
from rich import box
from rich.console import Console, RenderableType
from rich.table import Table

_WIDTH_MAX = 1000


def table(*headings: str, title: str | None = None) -> Table:
    """An empty table with these columns."""
    made = Table(
        box=box.SIMPLE_HEAD, show_edge=False, pad_edge=False, padding=(0, 1, 0, 0), title=title, title_justify="left"
    )
    for heading in headings:
        made.add_column(heading, no_wrap=True)
    return made


def show(what: RenderableType) -> None:
    """Print it to the standard output."""
    console = Console(highlight=False, width=_WIDTH_MAX)
    with console.capture() as captured:
        console.print(what)
    for line in captured.get().splitlines():
        click.echo(line.rstrip())  # rich fills each line up to the longest
