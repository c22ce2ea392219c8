"""Options of the pgoutput plugin, for START_REPLICATION and the SQL slot functions (PostgreSQL's pgoutput.c).

`streaming`, `two_phase` and `origin` are validated but have no effect. Boreal sends only complete, committed
transactions, which satisfies all of them.
"""

from __future__ import annotations

import string
from collections.abc import Sequence
from typing import NamedTuple

from frontend.errors import SqlError
from frontend.stream import replication_commands

PLUGIN = "pgoutput"
PROTOCOL_VERSION_MAX = 4
_STREAMING_VERSION = 2
_TWO_PHASE_VERSION = 3
_PARALLEL_VERSION = 4

_BOOLEANS = {"true": True, "on": True, "false": False, "off": False}
_DIGITS = frozenset(string.digits)

Option = tuple[str, str | None]
"""(option name, value or None)."""


class OutputOptions(NamedTuple):
    """The pgoutput options that affect the output."""

    publications: list[str]
    binary: bool
    messages: bool


def output_of(options: Sequence[Option], slot: str) -> OutputOptions:
    """Validate and parse pgoutput options. Raise the SqlError that PostgreSQL's plugin would raise."""
    try:
        return _read(options)
    except SqlError as error:
        error.context = f'slot "{slot}", output plugin "{PLUGIN}", in the startup callback'
        raise


def _read(options: Sequence[Option]) -> OutputOptions:
    """Read the options of START_REPLICATION, with the checks and messages of PostgreSQL's pgoutput."""
    version, publications = 0, list[str]()
    flags = {"binary": False, "messages": False, "two_phase": False}
    streaming = "off"

    # A Boolean option without a value is true. The errors come in the order of the options.
    names = [name for name, _ in options]
    for place, (name, value) in enumerate(options):
        if name in names[:place]:
            raise SqlError("42601", "conflicting or redundant options")
        if name == "proto_version":
            version = _version(value or "")
        elif name == "publication_names":
            publications = replication_commands.identifiers(value or "")
        elif name in flags:
            if value is not None and value.lower() not in _BOOLEANS:
                raise SqlError("42601", f"{name} requires a Boolean value")
            flags[name] = value is None or _BOOLEANS[value.lower()]
        elif name == "streaming":
            streaming = "on" if value is None else value.lower()
            if streaming not in _BOOLEANS and streaming != "parallel":
                raise SqlError("42601", 'streaming requires a Boolean value or "parallel"')
        elif name == "origin":
            if (value or "").lower() not in ("any", "none"):
                raise SqlError("22023", f'unrecognized origin value: "{value or ""}"')
        else:
            raise SqlError("XX000", f"unrecognized pgoutput option: {name}")

    # These checks come last, because the version may follow the options that depend on it.
    _check_version(version)
    if not publications:
        raise SqlError("22023", "publication_names parameter missing")
    if streaming == "parallel":
        _require(version, _PARALLEL_VERSION, "parallel streaming")
    elif _BOOLEANS[streaming]:
        _require(version, _STREAMING_VERSION, "streaming")
    if flags["two_phase"]:
        _require(version, _TWO_PHASE_VERSION, "two-phase commit")
    return OutputOptions(publications, flags["binary"], flags["messages"])


def _version(text: str) -> int:
    """Parse proto_version as strtoul does, allowing leading whitespace and a sign."""
    digits = text.lstrip()
    is_negative = digits.startswith("-")
    digits = digits.removeprefix("-") if is_negative else digits.removeprefix("+")
    if not _DIGITS.issuperset(digits) or len(digits) > 19:
        raise SqlError("22023", "invalid proto_version")
    version = int(digits or "0")
    if version >= 1 << 32 or (is_negative and version):
        raise SqlError("22023", f'proto_version "{text}" out of range')
    return version


def _check_version(version: int) -> None:
    if not 1 <= version <= PROTOCOL_VERSION_MAX:
        bound = f"{PROTOCOL_VERSION_MAX} or lower" if version else "1 or higher"
        raise SqlError("0A000", f"client sent proto_version={version} but server only supports protocol {bound}")


def _require(version: int, least: int, feature: str) -> None:
    if version < least:
        raise SqlError("22023", f"requested proto_version={version} does not support {feature}, need {least} or higher")
