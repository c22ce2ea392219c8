"""The options that a data directory remembers, so that a plain `boreal start` or `boreal serve` restarts it.

Only the command line is remembered, and options and BOREAL_ variables that are given again take precedence. With
--config, the file is the whole description, and nothing is remembered. A local fleet is the exception, because no file
can hold its --regions.
"""

from __future__ import annotations

import os
import shlex
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import click
import msgspec

from deploy.tools.cli.errors import CommandError
from journal.durable_files import replace_file


def recall(flags: Mapping[str, Any], default_directory: str) -> dict[str, Any]:
    """Complete the current command's options, which are None if not given, and print a note of the added ones."""
    file = _file(Path(flags["data_directory"] or os.environ.get("BOREAL_DATA_DIRECTORY") or default_directory))
    kept = _read(file)
    if flags["config_file"] and not (flags["data_directory"] and "regions" in kept):
        return dict(flags)  # the file may even name another directory
    missing = [name for name, value in flags.items() if value is None and f"BOREAL_{name.upper()}" not in os.environ]
    added = {name: kept[name] for name in missing if name in kept}
    if added:
        options = {each.name: each.opts[0] for each in click.get_current_context().command.params}
        shown = " ".join(shlex.join([options[name], str(value)]) for name, value in added.items())
        click.echo(f"Note: using {shown} from {file}.", err=True)
    return {**flags, **added}


def remember(flags: Mapping[str, Any], directory: Path) -> None:
    """Store the options with which the current command has started in a directory."""
    kept = _read(file := _file(directory))  # a variable overrides an option for one start only
    kept |= {name: value for name, value in flags.items() if value is not None and name != "data_directory"}
    if "config_file" in kept:
        kept = kept | {"config_file": os.path.abspath(kept["config_file"])} if "regions" in kept else {}
    content = msgspec.json.encode(kept, order="sorted")
    if not kept:
        file.unlink(missing_ok=True)
    elif not file.exists() or file.read_bytes() != content:
        try:
            replace_file(file, content)
        except OSError as error:  # a restart must work on a full disk
            click.echo(f"Warning: could not remember the options in {file}: {error.strerror}.", err=True)


def _read(file: Path) -> dict[str, Any]:
    try:
        return msgspec.json.decode(file.read_bytes(), type=dict[str, str | int | float]) if os.path.isfile(file) else {}
    except msgspec.DecodeError as error:
        raise CommandError(f"{file} is damaged", "Delete it, and give the options again.") from error


def _file(directory: Path) -> Path:
    return directory / f"{click.get_current_context().command.name}-options.json"
