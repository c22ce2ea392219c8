"""Turns every exception that ends a command into a plain message and a next step.

    Error: configuration file boreal.toml: no such file or directory
    Hint: Check the path.

Lower layers wrap an OS or library error with `raise SomeError(f"context: {error}") from error`. `describe` follows this
chain of causes and rewrites the part of the message that came from Python, and `hint` chooses the next step from the
most specific cause. An error class can give its usual next step in the attribute `next_step`. Any other exception is a
bug: its traceback is saved to a file, which the message names.
"""

from __future__ import annotations

import errno
import json
import math
import os
import re
import shlex
import signal
import socket
import ssl
import sys
import tempfile
import threading
import tomllib
import traceback
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, Any

import click
import msgspec

from deploy import VERSION
from deploy.server.admin.api import NoNode
from deploy.server.data_directory import DEMO_PREFIX, holder
from deploy.server.node.exit_status import EXIT_ERROR
from journal import system
from journal.errors import BorealError, CorruptData, NodeFatal

_RUNNING_HINT = (
    "Check the address and that the node is running. `boreal start` starts one, and `boreal serve` a fleet. For a "
    "deployed fleet, source its dsql.env first."
)
_ERRNO_HINTS = {
    (errno.ENOENT,): "Check the path.",
    (errno.EACCES, errno.EPERM): "Run the command as a user who has access, or choose another path or port.",
    (errno.EROFS,): "Choose a path on a writable file system.",
    (errno.ENOTDIR,): "The path leads through a file. Name a directory instead.",
    (errno.EEXIST,): "Move the existing file away, or choose another path.",
    (errno.EISDIR,): "Name a file instead of a directory.",
    (errno.ENAMETOOLONG, errno.ELOOP): "Choose a shorter path.",
    (errno.ENOSPC, errno.EDQUOT, errno.EFBIG): "Free some disk space, or choose a path on another disk.",
    (errno.EMFILE, errno.ENFILE): "Raise the limit on open files (ulimit -n).",
    (errno.ENOMEM,): "Free some memory and try again.",
    system.NO_KEY: "The directory is encrypted and locked. Start its node, or run `boreal auth key unlock --data DIR`.",
    (errno.EIO,): "Check the disk and the kernel log (dmesg).",
    (errno.EADDRINUSE,): (
        "Stop the program that uses the port (`ss -ltnp` names it), or choose other ports with --pg-port and "
        "--http-port."
    ),
    (errno.EADDRNOTAVAIL,): "Use an address of this host, such as 127.0.0.1.",
    (errno.ECONNREFUSED, errno.ECONNRESET, errno.EHOSTUNREACH, errno.ENETUNREACH): _RUNNING_HINT,
}
_CLASS_HINTS: dict[type[BaseException], str] = {
    socket.gaierror: "Check the spelling of the host name or address.",
    TimeoutError: "Check the address and any firewall, and that the node is not paused or overloaded.",
    tomllib.TOMLDecodeError: "Correct the file. It must be TOML, with lines such as: pg_port = 5433",
    UnicodeError: "Check that the input is the intended one, and convert it to UTF-8.",
    CorruptData: "Keep the damaged files, and restore a backup (`boreal data restore --help`), save a single node's "
    "tables (`boreal data salvage --help`) or replace the node.",
}
_TYPE_NAMES = {
    "int": "an integer",
    "float": "a number",
    "str": "a string",
    "bool": "true or false",
    "array": "a list",
    "object": "a table",
}
_VALIDATION_PHRASES = (
    (r"^(.*) - at `\$\.?(.*)`$", r"\2: \1"),
    (r"Object contains unknown field `(.*?)`", r"there is no setting \1"),
    (r"Object missing required field `(.*?)`", r"\1 is required"),
    (r"Invalid enum value (.*)", r"\1 is not one of the allowed values"),
    (r"Expected `str` matching regex .*", "must consist of letters, digits, dots and hyphens"),
    (r"Expected", "must be"),
    (r", got ", ", not "),
    (r" \| null", ""),
)


class CommandError(BorealError):
    """A command cannot continue.

    `hint` tells the user what to do next. If it is empty, the advice is derived from the exception that caused this
    one.
    """

    sqlstate = "F0000"

    def __init__(self, message: str, hint: str = "") -> None:
        super().__init__(message)
        self.next_step = hint


class NumberRange(click.FloatRange):
    """A range for an option's value. Unlike click's own, it rejects `nan`."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        """Return the value as a number, or fail with a usage error."""
        number = float(super().convert(value, param, ctx))
        if math.isnan(number):
            self.fail(f"{value} is not a number.", param, ctx)
        return number


def _causes(error: BaseException) -> Iterator[BaseException]:
    """Yield an error and its causes, outermost first."""
    current: BaseException | None = error
    while current is not None:
        yield current
        current = _cause(current)


def _cause(error: BaseException) -> BaseException | None:
    reason = getattr(error, "reason", None)  # urllib keeps the cause here
    return reason if isinstance(reason, BaseException) else error.__cause__


def describe(error: BaseException) -> str:
    """Return an error's message, with the wording of Python and of libraries replaced by plain English."""
    from urllib.error import HTTPError, URLError

    text, cause = str(error), _cause(error)
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"the server's certificate was not accepted: {error.verify_message}"
    if isinstance(error, ssl.SSLError):
        return f"TLS error: {(getattr(error, 'reason', None) or 'invalid PEM file').replace('_', ' ').lower()}"
    if isinstance(error, OSError) and error.errno and error.strerror:
        reason = os.strerror(error.errno) if error.errno > 0 else error.strerror
        reason = (
            "a file with this name already exists" if error.errno == errno.EEXIST else reason[0].lower() + reason[1:]
        )
        return f"{error.filename}: {reason}" if isinstance(error.filename, str | os.PathLike) else reason
    if isinstance(error, UnicodeError):
        return "the text is not valid UTF-8"
    if isinstance(error, msgspec.ValidationError):
        for pattern, replacement in _VALIDATION_PHRASES:
            text = re.sub(pattern, replacement, text)
        return re.sub(r"`(\w+)`", lambda name: _TYPE_NAMES.get(name[1], name[1]), text)
    if isinstance(error, msgspec.DecodeError):
        return "the contents are not in the expected format"
    if isinstance(error, URLError) and not isinstance(error, HTTPError):
        return str(error.reason) if cause is None else describe(cause)
    if isinstance(error, ValueError) and "PEM file" in text:  # the cryptography package
        return "the file is not in PEM format"
    if cause is None or not str(cause):
        return text
    context, found, rest = text.partition(str(cause))
    if not found:
        return text
    plain = describe(cause)
    path = getattr(cause, "filename", None)
    return context + (plain.removeprefix(f"{path}: ") if context.endswith(f"{path}: ") else plain) + rest


def hint(error: BaseException) -> str:
    """Return advice on what the user should do about an error, or "" if its message already says so."""
    advice = _specific_hint(error)
    return f"Check the arguments. `{_command_path()} --help` describes them." if advice is None else advice


def _specific_hint(error: BaseException) -> str | None:
    if own := vars(error).get("next_step"):  # advice for this very error, and not just for its class
        return str(own)
    if "holds no journal" in str(error):
        return demo_hints().lstrip()
    if re.search("`boreal |pip install|apt-get install", str(error)):
        return ""
    for cause in reversed(list(_causes(error))):
        if isinstance(cause, NoNode):
            return f"Name the node's data directory with --data; `boreal start` prints it.{demo_hints()}"
        if isinstance(cause, ssl.SSLCertVerificationError):
            return "Name the CA's certificate (--ca or sslrootcert), and use a host name that the certificate lists."
        if isinstance(cause, ssl.SSLError):
            return "Check that the port uses TLS, and that certificate and key are matching PEM files."
        for numbers, text in _ERRNO_HINTS.items():
            if isinstance(cause, OSError) and cause.errno in numbers:
                return text
        for kind, text in _CLASS_HINTS.items():
            if isinstance(cause, kind) and not hasattr(cause, "next_step"):
                return text
        if next_step := getattr(cause, "next_step", ""):
            return next_step
    if "; " in str(error):  # by convention, advice follows a semicolon
        return ""
    return 'See "The node exits" in docs/reference/troubleshoot.md.' if isinstance(error, NodeFatal) else None


def running_demos() -> dict[Path, int]:
    """Return the process ID of each demo of this user, by its temporary directory."""
    demos = {}
    for directory in Path(tempfile.gettempdir()).glob(f"{DEMO_PREFIX}*"):
        with suppress(FileNotFoundError, NotADirectoryError):  # the demo has just ended, or this is not one
            if directory.lstat().st_uid == os.getuid() and (process := holder(directory)) is not None:
                demos[directory] = process
    return demos


def demo_hints() -> str:
    """Return a line, with a leading line break, on how to name each running demo."""
    return "".join(
        f"\nFor `boreal demo` with process ID {process}, use --data {shlex.quote(str(directory))}"
        for directory, process in running_demos().items()
    )


def _command_path() -> str:
    context = click.get_current_context(silent=True)
    names: list[str] = []
    while context is not None and context.parent is not None:
        names.insert(0, context.info_name or "")
        context = context.parent
    return " ".join(["boreal", *names])


def explain(error: BaseException) -> str:
    """Return an error's message and the advice on what to do about it on one line, for the log."""
    return f"{describe(error).rstrip('.')}. {_specific_hint(error) or ''}".rstrip()


@contextmanager
def exit_on_sigterm() -> Iterator[None]:
    """Make SIGTERM raise SystemExit within the context, so that a command deletes its temporary files."""
    if threading.current_thread() is not threading.main_thread():  # only that one can handle signals
        yield
        return
    former = signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, former)


class _Failure(click.ClickException):
    """An error as it is shown to the user, with exit status 1."""

    def __init__(self, message: str, next_step: str) -> None:
        super().__init__(f"{message}\nHint: {next_step}" if next_step else message)


def _failure(error: Exception) -> _Failure:
    if isinstance(error, BorealError | OSError | UnicodeError):
        return _Failure(describe(error), hint(error))
    if isinstance(error, ImportError):
        return _Failure(
            f"the Python package {error.name} is missing or cannot be loaded",
            "Install Boreal again with pip, which also installs the packages that it needs.",
        )
    try:
        with tempfile.NamedTemporaryFile("w", prefix="boreal-error-", suffix=".txt", delete=False) as file:
            _write_report(file, error)
    except OSError:
        _write_report(sys.stderr, error)
        return _Failure(
            "an unexpected error occurred", "This is a bug in Boreal. Please report it with the text above."
        )
    return _Failure(
        f"an unexpected error occurred; the details were saved in {file.name}",
        "This is a bug in Boreal. Please report it to the project's issue tracker, and attach that file.",
    )


def print_error(error: Exception) -> None:
    """Print an error as an `Error:` line and a `Hint:` line, for a command that chooses its own exit status."""
    _failure(error).show()


def _write_report(file: IO[str], error: Exception) -> None:
    # The arguments are left out because they may contain a password.
    file.write(f"{_command_path()}, version {VERSION}, Python {sys.version}\n")
    traceback.print_exception(error, file=file)


def report_errors(command: click.Command) -> None:
    """Make a command and all its subcommands print exceptions as an `Error:` line and a `Hint:` line.

    An unexpected exception is reported as a bug, and its traceback is saved to a file.
    """
    if isinstance(command, click.Group):
        for child in command.commands.values():
            report_errors(child)
    run = command.callback
    if run is None:
        return

    def reporting(**parameters: Any) -> None:
        try:
            run(**parameters)
        except click.ClickException, click.Abort, BrokenPipeError:
            raise  # click reports these itself, and exits silently if standard output was closed
        except Exception as error:
            raise _failure(error) from error

    command.callback = reporting


@contextmanager
def errors_as_json(as_json: bool, fields: dict[str, object]) -> Iterator[None]:
    """If `as_json` is set, print an error as a JSON object with `fields`, `error` and `hint`, and exit."""
    try:
        yield
    except (BorealError, OSError) as error:
        if not as_json:
            raise
        click.echo(json.dumps({**fields, "error": describe(error), "hint": hint(error)}))
        sys.exit(EXIT_ERROR)
