"""Creation of the session for an authenticated connection."""

from __future__ import annotations

from typing import TYPE_CHECKING

from frontend.errors import SqlError
from frontend.session.commands.audit import note_login
from frontend.session.protocol.handlers import Session
from frontend.session.protocol.replication import ReplicationSession
from frontend.session.protocol.tracing import TracedSession
from frontend.session.state import identity
from frontend.session.state.client import clients_of

if TYPE_CHECKING:
    from frontend.services.node_state import Services
    from frontend.wire import session_contract
    from frontend.wire.session_contract import Connection


def session_class(services: Services) -> type[Session]:
    """Return the class of this node's ordinary sessions."""
    return Session if services.export_trace is None else TracedSession


def open_session(services: Services, connection: Connection) -> session_contract.Session:
    """Check and audit the login, and return the session for an authenticated connection.

    If other nodes count toward a connection limit, the connection is suspended until they have answered.

    Raises:
        SqlError: FATAL, if `identity.require_login` rejects the role or database; 57P03 if the node is shutting down.
    """
    startup = connection.startup
    try:
        login = identity.require_login(
            services.view.catalogs, startup, [client.login for client in clients_of(services)]
        )
    except SqlError as error:
        note_login(startup, error)
        raise
    if services.sessions.draining:
        raise SqlError("57P03", "the database system is shutting down", severity="FATAL")
    opened = ReplicationSession if startup.replication else session_class(services)
    if not identity.has_regional_limit(services, login):
        note_login(startup)
        return opened(connection, services, login)

    def checked(error: SqlError | None) -> None:
        note_login(startup, error)
        connection.resume(error)

    session = opened(connection, services, login)
    connection.suspend()
    identity.check_in_region(services, session, startup, checked, is_stream=False)
    return session
