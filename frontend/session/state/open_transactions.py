"""Lookups among the open transactions of a node, in all of its processes (`workers`).

The functions may wait for the other processes, like `frontend.session.state.region_requests.ask_region`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from frontend.session.state.region_requests import ask_region
from journal.remote.channel import Body, Kind

if TYPE_CHECKING:
    from frontend.services.node_state import Services
    from frontend.session.state.client import Client

_IN_PROGRESS = Kind[int, bool]("transaction in progress")
_EXPORTED = Kind[tuple[int, int], bool]("snapshot exported")


def serve_open_transactions(services: Services) -> None:
    """Answer the requests that this module sends from the node's other processes."""
    services.region.serve(_IN_PROGRESS, lambda link, txid, reply: reply(_is_in_progress_here(services, txid)))
    services.region.serve(_EXPORTED, lambda link, wanted, reply: reply(_is_exported_here(services, wanted)))


def is_in_progress(client: Client, txid: int) -> bool:
    """Check whether a transaction is open and has not been proposed."""
    return _is_in_progress_here(client.services, txid) or _any_sibling(client, _IN_PROGRESS, txid)


def is_exported(client: Client, position: int) -> bool:
    """Check whether an open transaction of the client's database has exported the snapshot at a journal position."""
    wanted = client.login.database, position
    return _is_exported_here(client.services, wanted) or _any_sibling(client, _EXPORTED, wanted)


def _is_in_progress_here(services: Services, txid: int) -> bool:
    transactions = (session.block.transaction for session in services.sessions.open)
    return any(each is not None and each.assigned_id == txid and not each.proposed for each in transactions)


def _is_exported_here(services: Services, wanted: tuple[int, int]) -> bool:
    return any(wanted in session.block.exported for session in services.sessions.open)


def _any_sibling(client: Client, kind: Kind[Body, bool], body: Body) -> bool:
    return any(ask_region(client, kind, body, bool, among=client.services.region.siblings).values())
