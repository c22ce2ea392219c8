"""The `boreal data export` command."""

from __future__ import annotations

from importlib.util import find_spec
from typing import Any

import click

from deploy.tools.cli.errors import CommandError
from deploy.tools.cli.sql import connection_options, find_target
from journal.errors import EXTRAS_HINT


@click.command()
@click.argument("target", metavar="TARGET")
@click.argument("url", required=False)
@click.option(
    "-t",
    "--table",
    "tables",
    multiple=True,
    metavar="NAME",
    help="A table or view to export, instead of all tables of the database; may be repeated.",
)
@connection_options
def export(target: str, url: str | None, tables: tuple[str, ...], **connection: Any) -> None:
    """Write tables at one snapshot as Parquet files.

    \b
      boreal data export ./parquet
      boreal data export s3://bucket/2026-01-31 -t orders -t sales.returns

    TARGET is an empty directory, or a URL with credentials in the environment as for backups. It gets the files
    SCHEMA/TABLE/part-N.parquet, and finally export.json, which lists them. The command needs the extra `analytics`, and
    finds the node as `boreal sql` does.

    Exit status: 0 if all tables were exported; 1 otherwise.
    """
    if find_spec("duckdb") is None:
        raise CommandError("the export needs DuckDB, which is not installed", EXTRAS_HINT)
    import psycopg

    from deploy.server.backup.target import open_target
    from deploy.tools.cli.parquet import export_tables
    from deploy.tools.cli.sql_client import Client

    store = open_target(target)
    if store.items(""):
        raise CommandError(f"{target} is not empty", "Name a new directory or prefix for each export.")
    with Client(find_target([] if url is None else [url], **connection), application="boreal export") as client:
        try:
            for table in export_tables(client, tables, store):
                click.echo(f"{table.schema}.{table.name}: {table.rows} rows")
        except psycopg.Error as error:
            if error.sqlstate is None:
                raise CommandError("the connection to the node was lost", "Export again, to a new place.") from None
            hint = error.diag.message_hint or "Check the names, and that the role may read all rows of the tables."
            raise CommandError(f"{error.sqlstate}: {error.diag.message_primary}", hint) from None
