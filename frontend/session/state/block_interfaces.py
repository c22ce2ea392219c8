"""What a `TransactionBlock` needs from its session, and what it offers to its own parts."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sized
from typing import Any, Protocol

from frontend.evaluation.context import Context
from frontend.session.state.block_state import Event, State
from frontend.sql.ddl.draft import CatalogDraft, DraftMark
from frontend.transaction.guarded_store import GuardedStore
from frontend.transaction.meter import Meter
from frontend.transaction.temporary import TemporaryObjects
from frontend.transaction.transaction import Transaction
from journal.event import Provenance, Verdict
from storage.catalog.catalog import Catalog
from storage.catalog.databases import CurrentCatalog
from storage.store import Store

Restorers = dict[Hashable, Callable[[], None]]
"""See `CurrentStatement.restorers`."""


class TransactionContext(Context, Protocol):
    """The session's context."""

    def begin_transaction(self) -> None: ...
    def catch_up(self) -> None: ...
    def provenance(self) -> Provenance: ...


class OpenPortals(Protocol):
    """The session's portals and cursors."""

    descriptors: dict[int, Any]

    @property
    def oldest_snapshot(self) -> int | None: ...
    def has_unstarted_plan(self) -> bool: ...


class Owner(Protocol):
    """The session. Its components depend on the block, so the block's constructor must not use them."""

    @property
    def context(self) -> TransactionContext: ...
    @property
    def portals(self) -> OpenPortals: ...
    def transaction_ended(self, committed: bool) -> None: ...


class Block(Protocol):
    """The current transaction and its catalog. `TransactionBlock` documents the members."""

    session: Owner
    state: State
    transaction: Transaction | None
    snapshot_catalog: Catalog
    draft: CatalogDraft | None
    temporary: TemporaryObjects | None
    newest: CurrentCatalog
    is_used: bool
    guard: GuardedStore | None
    meter: Meter

    @property
    def savepoints(self) -> Sized: ...
    @property
    def catalog(self) -> Catalog: ...
    @property
    def newest_snapshot(self) -> int: ...
    def current(self) -> Transaction: ...
    def read_from(self, store: Store) -> None: ...
    def advance_snapshot(self) -> None: ...
    def restart(self) -> None: ...
    def predict_conflict(self) -> Verdict | None: ...
    def restore_draft(self, mark: DraftMark | None) -> None: ...
    def move(self, event: Event) -> None: ...
    def end(self, committed: bool) -> None: ...
