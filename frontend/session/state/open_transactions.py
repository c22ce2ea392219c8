"""Lookups among the open transactions of a node, in all of its `processes`.

`is_exported` may wait for the other processes, like `frontend.session.state.region_requests.ask_region`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from frontend.services.status_requests import ENDED
from frontend.session.state.region_requests import ask_region
from journal.channel import Kind

if TYPE_CHECKING:
    from frontend.services.node_state import Services
    from frontend.session.state.client import Client

_EXPORTED = Kind[tuple[int, int], bool]("snapshot exported")


def serve_open_transactions(services: Services) -> None:
    """Answer the requests that this module sends from the node's other processes."""
    services.region.serve(_EXPORTED, lambda link, wanted, reply: reply(_is_exported_here(services, wanted)))


def local_status(services: Services, txid: int) -> str:
    """Return "in progress" or `ENDED` for one of this process's transaction IDs, or "unknown" if it is not used yet."""
    transactions = (session.block.transaction for session in services.sessions.open)
    if services.transactions.is_open(txid) or any(
        each is not None and each.assigned_id == txid for each in transactions
    ):
        return "in progress"
    return ENDED if txid < services.backend.next_transaction_id() else "unknown"


def is_exported(client: Client, position: int) -> bool:
    """Check whether an open transaction of the client's database has exported the snapshot at a journal position."""
    wanted = client.login.database, position
    return _is_exported_here(client.services, wanted) or any(
        ask_region(client, _EXPORTED, wanted, bool, among=client.services.region.siblings).values()
    )


def _is_exported_here(services: Services, wanted: tuple[int, int]) -> bool:
    return any(wanted in session.block.exported for session in services.sessions.open)
