"""Sessions whose database is gone, because another node has dropped it while they were there."""

from __future__ import annotations

from typing import TYPE_CHECKING

from frontend.session.state.client import clients_of
from frontend.wire.codec.messages import admin_shutdown

if TYPE_CHECKING:
    from frontend.gateway.node_state import Gateway


def end_homeless(gateway: Gateway) -> None:
    """As DROP DATABASE … WITH (FORCE) ends those of its own node. Whatever they still commit is refused: it names what was dropped."""
    for client in list(clients_of(gateway)):
        if client.block.newest.is_dropped:
            client.connection.terminate(admin_shutdown())
