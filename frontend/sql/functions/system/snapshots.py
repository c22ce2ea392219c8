"""`pg_current_snapshot()` and the functions of its result, also under their older `txid_` names."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from frontend.builtin.registry import SNAPSHOT_FUNCTIONS, scalar, set_returning
from frontend.types.snapshots import snapshot_ids

if TYPE_CHECKING:
    from frontend.evaluation.context import Context
    from frontend.transaction.visibility import Reader


@scalar(*SNAPSHOT_FUNCTIONS, context=True)
def pg_current_snapshot(context: Context, view: Reader | None = None) -> str:
    """Describe the statement's snapshot. The plan of a cursor or a STABLE routine passes the `view` that it reads."""
    context.system.note_id_source("snapshot")
    return context.system.transaction_snapshot(None if view is None else view.snapshot)


@scalar("pg_snapshot_xmin(pg_snapshot)")
def pg_snapshot_xmin(snapshot: str) -> int:
    return int(snapshot.partition(":")[0])


@scalar("pg_snapshot_xmax(pg_snapshot)")
def pg_snapshot_xmax(snapshot: str) -> int:
    return int(snapshot.split(":")[1])


@set_returning("pg_snapshot_xip(pg_snapshot)")
def pg_snapshot_xip(snapshot: str) -> Iterator[int]:
    yield from snapshot_ids(snapshot)[2:]


@scalar("pg_visible_in_snapshot(xid8,pg_snapshot)", "txid_visible_in_snapshot(int8,txid_snapshot)")
def pg_visible_in_snapshot(txid: int, snapshot: str) -> bool:
    _, xmax, open_ids = snapshot.split(":")
    txid %= 2**64
    return txid < int(xmax) and f",{txid}," not in f",{open_ids},"


def _as_bigint(txid: int) -> int:
    return txid if txid < 2**63 else txid - 2**64


@scalar("txid_snapshot_xmin(txid_snapshot)")
def txid_snapshot_xmin(snapshot: str) -> int:
    return _as_bigint(pg_snapshot_xmin(snapshot))


@scalar("txid_snapshot_xmax(txid_snapshot)")
def txid_snapshot_xmax(snapshot: str) -> int:
    return _as_bigint(pg_snapshot_xmax(snapshot))


@set_returning("txid_snapshot_xip(txid_snapshot)")
def txid_snapshot_xip(snapshot: str) -> Iterator[int]:
    yield from map(_as_bigint, pg_snapshot_xip(snapshot))
