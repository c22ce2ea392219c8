"""Termination of sessions whose database was dropped on another node."""

from __future__ import annotations

from typing import TYPE_CHECKING

from frontend.session.state.client import clients_of
from frontend.wire.codec.messages import admin_shutdown

if TYPE_CHECKING:
    from frontend.services.node_state import Services


def end_sessions_of_dropped_databases(services: Services) -> None:
    """Terminate sessions whose database was dropped, as DROP DATABASE … WITH (FORCE) does locally.

    Any commit that they still submit is rejected, because it depends on the dropped objects.
    """
    for client in list(clients_of(services)):
        if client.block.newest.is_dropped:
            client.connection.terminate(admin_shutdown())
