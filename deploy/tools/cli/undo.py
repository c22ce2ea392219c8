"""The `boreal data undo` command."""

from __future__ import annotations

import json
import re
import sys
from collections import deque
from typing import Any

import click

from deploy.tools.cli.errors import CommandError
from deploy.tools.cli.sql import connection_options, find_target

NOTICES_MAX = 100
SHOWN_MAX = 200
"""Statements that are printed before the question, unless --dry-run asks for all."""

_CONTROL = re.compile("[\x00-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]")


class _Txid(click.IntRange):
    name = "transaction ID (the column txid of sys.journal)"


@click.command()
@click.argument("txid", type=_Txid(1, 2**63 - 1), metavar="TXID")
@click.argument("url", required=False, metavar="[CLUSTER|URL]")
@click.option("-y", "--yes", is_flag=True, help="Apply the statements without asking.")
@click.option("--dry-run", is_flag=True, help="Print all statements, and change nothing.")
@connection_options
def undo(txid: int, url: str | None, yes: bool, dry_run: bool, **connection: Any) -> None:
    """Reverse a committed transaction, including DROP TABLE and TRUNCATE.

    \b
      boreal sql -c "SELECT DISTINCT txid, username FROM sys.journal WHERE \\"table\\" = 'account'"
      boreal data undo 1841234567890123777

    The command prints the statements that reverse the transaction, asks for confirmation, and runs them in one
    transaction. It changes nothing if any of the rows has changed since, even while it waits for the answer. It finds
    the node as `boreal sql` does.

    Exit status: 0 if the transaction was undone or --dry-run was given; 1 otherwise.
    """
    import psycopg

    from deploy.tools.cli.sql_client import Client

    target = find_target([] if url is None else [url], **connection)
    notices: deque[str] = deque(maxlen=NOTICES_MAX)
    with Client(target, on_notice=lambda notice: notices.append(notice.message_primary or "")) as client:
        try:
            statements = [statement for (statement,) in client.run(f"SELECT * FROM sys.undo_sql({txid})")]
            shown = statements if dry_run else statements[:SHOWN_MAX]
            for statement in [*shown[0].split("\n"), *shown[1:]]:  # the first has a comment line for each table
                click.echo(_printable(statement) if sys.stdout.isatty() else statement)
            if len(shown) < len(statements):
                click.echo(f"-- and {len(statements) - len(shown)} more statements; --dry-run prints all")
            if dry_run:
                return
            if not yes and not click.confirm("Run these statements?", err=True):
                raise CommandError("nothing was changed", "Answer y, or pass --yes.")
            client.run(f"BEGIN; SET LOCAL boreal.metadata = '{json.dumps({'undo_of': str(txid)})}'")
            for statement in statements:
                client.run(statement)
            [[own]] = client.run("SELECT pg_catalog.txid_current()")
            client.run("COMMIT")
            for notice in notices:
                click.echo(f"Note: {_printable(notice)}", err=True)
        except psycopg.Error as error:
            if error.sqlstate is None:
                hint = "Run the command with --dry-run, or look in sys.journal, to see whether the undo committed."
                raise CommandError("the connection to the node was lost", hint) from None
            lines = [f"{error.sqlstate}: {error.diag.message_primary}", *(error.diag.message_detail or "").splitlines()]
            hint = error.diag.message_hint or "Look at the history of these rows in sys.journal."
            raise CommandError("\n".join(map(_printable, lines)), hint) from None
    click.echo(f"Transaction {txid} was undone by transaction {own}.")


def _printable(text: str) -> str:
    """Replace control characters by escapes, so that the contents of a row cannot hide text on the terminal."""
    return _CONTROL.sub(lambda found: ascii(found[0])[1:-1], text)
