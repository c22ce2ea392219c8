"""The rules of the profile `dsql-strict` that apply to a whole session: its database, temporary files and age."""

from __future__ import annotations

from frontend.errors import SqlError
from frontend.session.state.client import Client, clients_of
from frontend.session.state.clock import postgres_now
from frontend.sql.dsql import rules, transaction
from storage.catalog.objects import DATABASE_OID

CHECK_SECONDS = 1.0
"""The interval at which a connection's age is checked."""


def restrict(client: Client) -> None:
    """Apply DSQL's limits to a new session. Raise FATAL 3D000 unless its database is `postgres`."""
    if client.login.database != DATABASE_OID:
        raise _fatal(rules.OTHER_DATABASE.error(client.context.database_name))
    client.limits.files.fixed_limit = (rules.TEMPORARY_BYTES.maximum, rules.TEMPORARY_BYTES.error)
    deadline = transaction.clock() + rules.CONNECTION_SECONDS.maximum - (postgres_now() - client.started_us) / 1e6
    client.connection.loop.call_later(CHECK_SECONDS, _end_if_old, client, deadline)


def _end_if_old(client: Client, deadline: float) -> None:
    connection, block = client.connection, client.block
    if client not in clients_of(client.services):
        return
    if transaction.clock() > deadline and connection.idle and not block.state.in_block and block.transaction is None:
        connection.terminate(_fatal(rules.CONNECTION_SECONDS.error()))
    else:
        connection.loop.call_later(CHECK_SECONDS, _end_if_old, client, deadline)


def _fatal(error: SqlError) -> SqlError:
    error.severity = "FATAL"
    return error
