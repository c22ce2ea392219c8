"""The `boreal data import` command."""

from __future__ import annotations

import sys
from typing import Any

import click
from click.core import ParameterSource

from deploy.tools.cli.backup import progress_bars
from deploy.tools.cli.errors import CommandError
from deploy.tools.cli.options import option
from deploy.tools.cli.sql import connection_options, find_target

_SLOT = "Once an import has started, the source keeps WAL for it until --cut-over or --abort."


@click.command("import")
@click.argument("source", envvar="IMPORT_SOURCE")
@option("--into", envvar="IMPORT_TARGET", metavar="URL", help="URL of the database in Boreal.")
@option("--check", is_flag=True, help="Only report what Boreal does not support, and change nothing.")
@option("--cut-over", is_flag=True, help="Finish the import. The application must have stopped writing.")
@option("--abort", is_flag=True, help="Give up, and remove the slot and publications from the source.")
@option("--skip-unsupported", is_flag=True, help="Leave out the objects that Boreal does not support.")
@option("--ignore-schema-changes", is_flag=True, help="Continue after DDL that left tables and columns unchanged.")
@option("--no-compare", is_flag=True, help="Do not compare all tables before and after the cut-over.")
@option("--batch-kb", type=click.IntRange(1), default=8192, metavar="N", help="Data to write in one transaction.")
@option("--pg-dump", default="pg_dump", metavar="FILE", help="A pg_dump that is at least as new as the source.")
@connection_options
def import_database(
    source: str,
    into: str | None,
    check: bool,
    cut_over: bool,
    abort: bool,
    skip_unsupported: bool,
    ignore_schema_changes: bool,
    no_compare: bool,
    batch_kb: int,
    pg_dump: str,
    **connection: Any,
) -> None:
    """Move a running PostgreSQL database into Boreal.

    \b
      boreal data import postgresql://admin@db.example.com/shop -d shop
      boreal data import postgresql://admin@db.example.com/shop -d shop --cut-over

    The command reports what Boreal does not support, copies the schema and the rows into an empty database, and then
    follows the source's changes. Run it again to resume after an interruption. To finish, stop the application's
    writes and run it with --cut-over, which takes over from a running import. The command finds the node as
    `boreal sql` does, but not through PGHOST and PGPORT, which may describe the source.

    Passwords come from ~/.pgpass or PGPASSWORD. A URL may have one only in the variables IMPORT_SOURCE and
    IMPORT_TARGET, which replace SOURCE and --into.

    Exit status: 0 if the import is complete, the check has passed, or another command has taken over; 1 otherwise.
    """
    if check + cut_over + abort > 1:
        raise click.UsageError("use only one of --check, --cut-over and --abort")
    import psycopg
    from psycopg.conninfo import make_conninfo

    from deploy.tools.importer import run
    from deploy.tools.importer.sessions import error_text

    _refuse_passwords("source", source)
    _refuse_passwords("into", into or "")
    node = find_target([] if into is None else [into], is_dsql_only=True, **connection)

    # Empty values are passed too, or libpq would take those of the source from the environment.
    unset = dict.fromkeys(("hostaddr", "sslrootcert", "sslcert", "sslkey", "options"), "")
    login = unset | node.libpq_parameters() | {"user": node.user, "dbname": node.database}
    options = run.Options(
        source=source,
        target=make_conninfo("", password=node.find_password(), **login),
        pg_dump=pg_dump,
        batch_bytes=batch_kb * 1024,
        cuts_over=cut_over,
        compares=not no_compare,
        skips_unsupported=skip_unsupported,
        ignores_schema_changes=ignore_schema_changes,
        say=lambda line: click.echo(line, sys.stdout),  # a progress bar replaces sys.stdout while it is shown
        progress_bars=progress_bars,
    )
    try:
        if check:
            run.check_only(options)
        elif abort:
            run.abort(options)
        else:
            run.run(options)
    except psycopg.Error as error:
        context = f" ({error.diag.context.splitlines()[-1]})" if error.diag.context else ""
        hint = f"Correct this, and run the command again. {'' if check else _SLOT}".rstrip()
        raise CommandError(error_text(error) + context, hint) from None
    except KeyboardInterrupt:
        raise CommandError("the import was interrupted", f"Run the command again to resume. {_SLOT}") from None


def _refuse_passwords(parameter: str, conninfo: str) -> None:
    """Raise CommandError, without repeating the text, if a connection string is invalid or exposes a password."""
    from psycopg import ProgrammingError
    from psycopg.conninfo import conninfo_to_dict

    try:
        names = conninfo_to_dict(conninfo)
    except ProgrammingError:
        hint = "Write postgresql://ROLE@HOST:PORT/DATABASE, with special characters percent-encoded."
        raise CommandError("a connection string is invalid", hint) from None
    is_argument = click.get_current_context().get_parameter_source(parameter) is ParameterSource.COMMANDLINE
    if "sslpassword" in names or ("password" in names and is_argument):
        raise CommandError(
            "other users of this host could read the password in the arguments of the import",
            "Put it in ~/.pgpass, PGPASSWORD or a service file, or the URL in IMPORT_SOURCE or IMPORT_TARGET.",
        )
