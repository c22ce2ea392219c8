"""The kinds of options that several commands have. The help shows the default of each one that has a default."""

from __future__ import annotations

import os
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import click

from deploy.server import confinement
from deploy.tools.cli.errors import CommandError


def option[Command: Callable[..., Any]](*names: str, **attributes: Any) -> Callable[[Command], Command]:
    """Declare an option as `click.option` does, and show its default in the help."""
    if "--data" in names:
        attributes.setdefault("callback", lambda _context, _option, data: become_account(data))
    return click.option(*names, show_default="default" in attributes, **attributes)


class DefaultCommandGroup(click.Group):
    """A group that runs its first subcommand if the arguments name none."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Insert the default subcommand if none is given."""
        if args[0] not in (*self.commands, *self.get_help_option_names(ctx)) if args else not self.no_args_is_help:
            args = [next(iter(self.commands)), *args]
        return super().parse_args(ctx, args)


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
cluster_option = option("--cluster", metavar="NAME", help="Cluster of a fleet, by name or ID.")
json_option = option("--json", "as_json", is_flag=True, help="Print one JSON object.")


wan_option = click.option(
    "--wan",
    metavar="T,T,T",
    help=(
        "Simulated round-trip times between regions 1-2, 1-3, 2-3 and so on, such as 12ms,62ms,60ms. 30ms+50ms gives "
        "the two directions, and 80ms~2ms delays each message by up to 2 ms more."
    ),
)
