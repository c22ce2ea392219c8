"""The interactive mode of `boreal sql`: pgcli, configured to behave like psql.

pgcli splits statements and removes their comments with a lexer that is not PostgreSQL's. It would cut off
`SET a = b # 1 WHERE …` at the operator, so this module replaces that part.
"""

from __future__ import annotations

import contextlib
import dataclasses
import os
import re
import shlex
import tempfile
import threading
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import click
import psycopg
from pgcli import pgbuffer
from pgcli.main import PGCli
from pgcli.pgexecute import PGExecute
from pgspecial.main import NO_QUERY, CommandNotFound, PGSpecial

from deploy.tools.cli.sql_client import Client, PasswordError
from deploy.tools.cli.target import Target
from deploy.tools.sql_scripts import statements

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


_WORDS = ("help", "exit", "quit", ":q")
_COPY = re.compile(r"(?is)(?>\s|--[^\n]*+|/\*.*\*/)*+copy\b.*\bstd(in|out)\b")
_Results = Iterator[tuple[Any, ...]]
"""pgcli's (title, rows, headers, status), optionally followed by (statement, has succeeded, is a command)."""


class _Shell(PGCli):  # type: ignore[misc]  # pgcli has no type annotations
    def change_db(self, pattern: str, **_: object) -> _Results:
        """Connect to another database. Unlike pgcli's, a failure is an error, which ends a script."""
        if len(names := shlex.split(pattern)) > 2:
            raise psycopg.ProgrammingError(r"\c takes a database and a role. For another host, start another shell.")
        self.pgexecute.connect(*[None if name == "-" else name for name in names])
        yield None, None, None, f'You are now connected to "{self.pgexecute.dbname}" as "{self.pgexecute.user}".'

    def _on_completions_refreshed(self, new_completer: object, persist_priorities: str) -> None:
        """Redraw in the prompt's own thread. pgcli redraws in this one, which fails if the prompt ends meanwhile."""
        self._swap_completer_objects(new_completer, persist_priorities)
        if self.prompt_app and (loop := self.prompt_app.app.loop) is not None:
            with contextlib.suppress(RuntimeError):  # The loop has just closed, and the next prompt draws itself.
                loop.call_soon_threadsafe(self.prompt_app.app.invalidate)


def _is_complete(text: str) -> bool:
    return text in _WORDS or list(statements([text, "\n\\"], has_commands=True))[-1] == "\\"


def _run(
    executor: PGExecute,
    text: str,
    commands: PGSpecial,
    format_error: Callable[[Exception], str] | None = None,
    on_error_resume: bool = False,
    explain_mode: bool = False,
) -> _Results:
    """Do what `PGExecute.run` does, but send each statement as it was written."""
    for sql in statements(text.splitlines(keepends=True), has_commands=True):
        try:
            if sql.startswith("\\") or sql.rstrip(";") in _WORDS:
                yield from _run_command(executor, commands, sql.rstrip(";"))
            elif _COPY.match(sql):
                raise psycopg.ProgrammingError(r"The shell has no COPY with STDIN or STDOUT. Use \copy, or -c.")
            else:
                prefix = executor.explain_prefix() if explain_mode else ""
                yield *executor.execute_normal_sql(prefix + sql), sql, True, False
        except psycopg.DatabaseError as error:
            if executor.conn.closed or format_error is None:
                raise
            yield None, None, None, format_error(error), sql, False, False
            if not on_error_resume:
                return


def _run_command(executor: PGExecute, commands: PGSpecial, line: str) -> _Results:
    try:
        for result in commands.execute(None if executor.conn.closed else executor.conn.cursor(), line):
            yield (*result, line, True, True)[:7]
    except CommandNotFound:
        raise psycopg.ProgrammingError(rf"There is no command {line.split()[0]}. \? lists the commands.") from None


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
        shell.connect(target.database, user=target.user, passwd=target.password, **target.libpq_parameters())
        shell.pgexecute.run, pgbuffer._is_complete = partial(_run, shell.pgexecute), _is_complete
        threading.excepthook = _report_completion_error
        click.echo(_HELP)
        shell.run_cli()


def _prepare(directory: Path) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    (directory / "history").touch(0o600)  # Statements can contain passwords.
    if not (path := directory / "shell.conf").exists():
        path.write_text(_CONFIGURATION)


def _report_completion_error(failure: threading.ExceptHookArgs) -> None:
    """Report a failure of pgcli's second connection, which cannot be opened once a token has expired."""
    if isinstance(failure.exc_value, psycopg.Error):
        click.echo(f"\nThe names for completion could not be loaded: {failure.exc_value}", err=True)
    else:
        threading.__excepthook__(failure)
