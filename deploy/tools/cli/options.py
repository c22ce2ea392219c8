"""The kinds of options that several commands have. The help shows the default of each one that has a default."""

from __future__ import annotations

import os
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

import click

from deploy.server import confinement
from deploy.tools.cli.errors import CommandError

Command = TypeVar("Command", bound=Callable[..., Any])


def option(*names: str, **attributes: Any) -> Callable[[Command], Command]:
    """Declare an option as `click.option` does, and show its default in the help."""
    if "--data" in names:
        attributes.setdefault("callback", lambda _context, _option, data: become_account(data))
    return click.option(*names, show_default="default" in attributes, **attributes)


def become_account(data: Path | str | None) -> Path | str | None:
    """Continue as the account's user if `data` is that of an isolated cluster, whose files root must not trust."""
    if data is not None and not confinement.current:
        directory = Path(os.path.realpath(data)).parent
        if (user_id := confinement.user_of_cluster(directory)) is not None:
            if os.geteuid():
                raise CommandError(f"{data} belongs to an isolated account", "Run the command as root.")
            confinement.enter(confinement.Confinement(user_id, str(directory)))
    return data


directory_option = partial(option, type=click.Path(path_type=Path), metavar="DIR")
file_option = partial(option, type=click.Path(path_type=Path), metavar="FILE")
seconds_option = partial(option, metavar="SECONDS")
json_option = option("--json", "as_json", is_flag=True, help="Print one JSON object.")


wan_option = click.option(
    "--wan",
    metavar="T,T,T",
    help=(
        "Simulated round-trip times between regions 1-2, 1-3, 2-3 and so on, such as 12ms,62ms,60ms. 30ms+50ms gives "
        "the two directions, and 80ms~2ms delays each message by up to 2 ms more."
    ),
)
