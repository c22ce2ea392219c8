"""The interactive mode of `boreal sql`: pgcli, configured to behave like psql."""

from __future__ import annotations

import contextlib
import dataclasses
import os
import ssl
import tempfile
import threading
from pathlib import Path

import click
import psycopg
from pgcli.main import PGCli
from pgspecial.main import NO_QUERY
from prompt_toolkit.application import get_app

from deploy.tools.cli.sql_client import Client, PasswordError
from deploy.tools.cli.target import Target

_HELP = """End each statement with a semicolon. Tab completes, and Ctrl-C cancels.
\\dt lists the tables, \\d NAME describes one, \\? lists all commands, and \\q quits."""

_CONFIGURATION = r"""# The settings of the shell of `boreal sql`. https://www.pgcli.com/config lists all of them.
[main]
# A statement whose connection was lost may have been committed, so the shell must not repeat it.
auto_retry_closed_connection = False
multi_line = True
prompt = '\d=\T> '
multiline_continuation_char = '-'
destructive_warning = off
row_limit = 0
max_field_width = none
less_chatty = True
timing = False
keyring = False
log_level = NONE
"""


class _Shell(PGCli):  # type: ignore[misc]  # pgcli has no type annotations
    """Accepts `help` without a semicolon, as pgcli does `exit`."""

    @property
    def multi_line(self) -> bool:
        return self._is_multi_line and get_app().current_buffer.text.strip() != "help"

    @multi_line.setter
    def multi_line(self, is_on: bool) -> None:
        self._is_multi_line = is_on


def run_shell(target: Target) -> None:
    """Prompt for statements until the user quits. Raise CommandError if the node cannot be reached."""
    try:
        checked = Client(target)  # Its errors say what to do, unlike those of libpq.
    except PasswordError:
        if target.find_password():
            raise
        password = click.prompt(f"Password for {target.user}", hide_input=True)
        checked = Client(target := dataclasses.replace(target, password=password))
    checked.close()
    for name in ("PGHOSTADDR", "PGSERVICE", "PGOPTIONS", "PGSSLROOTCERT", "PGSSLCERT", "PGSSLKEY"):
        os.environ.pop(name, None)  # If they apply, they are part of the target.
    with contextlib.ExitStack() as stack:
        directory = Path(click.get_app_dir("boreal"))
        try:
            _prepare(directory)
        except OSError as error:
            click.echo(f"The history will not be saved: {error}", err=True)
            _prepare(directory := Path(stack.enter_context(tempfile.TemporaryDirectory())))
        shell = _Shell(pgclirc_file=str(directory / "shell.conf"), application_name="boreal sql")
        if (settings := shell.config["main"])["history_file"] == "default":
            settings["history_file"] = str(directory / "history")
        shell.pgspecial.register(lambda: [(None, None, None, _HELP)], "help", "help", "Show hints.", NO_QUERY)
        shell.connect(target.database, user=target.user, passwd=target.password, **_parameters(target))
        threading.excepthook = _report_completion_error
        click.echo(_HELP)
        shell.run_cli()


def _prepare(directory: Path) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    (directory / "history").touch(0o600)  # Statements can contain passwords.
    if not (path := directory / "shell.conf").exists():
        path.write_text(_CONFIGURATION)


def _parameters(target: Target) -> dict[str, str]:
    hosts, addresses, ports = zip((target.host, target.hostaddr, target.port), *target.others, strict=True)
    names = "sslmode", "sslrootcert", "sslcert", "sslkey", "passfile", "options", "application_name", "connect_timeout"
    found = {name: str(getattr(target, name)) for name in names}
    found |= {"host": ",".join(hosts), "port": ",".join(map(str, ports))}
    if any(addresses):
        found["hostaddr"] = ",".join(addresses)
    if target.sslmode.startswith("verify") and not target.sslrootcert:
        found["sslrootcert"] = ssl.get_default_verify_paths().cafile or "system"
    return {name: value for name, value in found.items() if value}


def _report_completion_error(failure: threading.ExceptHookArgs) -> None:
    """Report a failure of pgcli's second connection, which cannot be opened once a token has expired."""
    if isinstance(failure.exc_value, psycopg.Error):
        click.echo(f"\nThe names for completion could not be loaded: {failure.exc_value}", err=True)
    else:
        threading.__excepthook__(failure)
