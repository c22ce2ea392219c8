"""The kinds of options that several commands have. The help shows the default of each one that has a default."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

import click

Command = TypeVar("Command", bound=Callable[..., Any])


def option(*names: str, **attributes: Any) -> Callable[[Command], Command]:
    """Declare an option as `click.option` does, and show its default in the help."""
    return click.option(*names, show_default="default" in attributes, **attributes)


directory_option = partial(option, type=click.Path(path_type=Path), metavar="DIR")
file_option = partial(option, type=click.Path(path_type=Path), metavar="FILE")
seconds_option = partial(option, metavar="SECONDS")
json_option = option("--json", "as_json", is_flag=True, help="Print one JSON object.")
