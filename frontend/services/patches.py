"""Patches: COMMIT leaves the large values that an update has not changed out of the journal.

The write buffer has whole rows, which are compared here with the rows at the transaction's snapshot. The transaction
commits only if no other has written those keys since, so they are the rows that its event replaces.
"""

from __future__ import annotations

import logging
from functools import cache
from typing import TYPE_CHECKING

from frontend.transaction.write_buffer import KEY_UPDATE, UPDATE
from journal.event import Write
from journal.proposals.large_transaction import Chunk
from storage.encoding.change_log import RECORD_PREFIX, RowRecord, decode_record, encode_record
from storage.encoding.keys import PREFIX_LENGTH
from storage.encoding.large_values import UNCHANGED_BYTES_MIN, is_row_key, make_patch, values_of
from storage.optimizations import ENABLED
from storage.waiting import ReadFailed

if TYPE_CHECKING:
    from frontend.transaction.transaction import Transaction
    from storage.view import StorageView

logger = logging.getLogger(__name__)


class Patcher:
    """Makes the patches of one transaction."""

    def __init__(self, transaction: Transaction, view: StorageView) -> None:
        self._written = transaction.writes
        self._snapshot = transaction.snapshot
        self._store = view.store
        self._is_active = ENABLED.large_values and transaction.snapshot <= view.snapshot
        self._is_committed = cache(view.history.has_prefix) if transaction.catalog_changes else None

    def patch(self, writes: Chunk) -> Chunk:
        """Replace rows with patches in place, also in the change log, and return `writes`. The call may wait."""
        if not self._is_active or not isinstance(writes, list):
            return writes
        replaced = {
            place: key
            for place, write in enumerate(writes)
            if len(write[1]) >= UNCHANGED_BYTES_MIN and (key := self._replaced_key(write))
        }
        try:
            self._store.prefetch([*replaced.values()], self._snapshot)
            for place, key in replaced.items():
                if before := self._store.get(key, self._snapshot):
                    writes[place] = _patched(writes[place], before)
        except ReadFailed as error:
            logger.info("a transaction journals its unchanged large values again: %s", error)
            self._is_active = False
        return writes

    def _replaced_key(self, write: Write) -> bytes | None:
        """Return the key of the row with which a write may share a large value, or None."""
        key, row, kind = write
        if key.startswith(RECORD_PREFIX):
            record = decode_record(row)
            if not isinstance(record, RowRecord) or not record.key or record.key not in self._written:
                return None
            key, row = record.key, record.new
        elif kind not in (UPDATE, KEY_UPDATE):
            return None
        if self._is_committed is not None and not self._is_committed(key[:PREFIX_LENGTH]):
            return None  # A read in new storage would find the uncommitted rows of a direct load, such as this one.
        return key if is_row_key(key) and max(map(len, values_of(row)), default=0) >= UNCHANGED_BYTES_MIN else None


def _patched(write: Write, before: bytes) -> Write:
    key, value, kind = write
    if key.startswith(RECORD_PREFIX) and isinstance(record := decode_record(value), RowRecord):
        record.old, record.new = make_patch(record.old, before), make_patch(record.new, before)
        return key, encode_record(record), kind
    return key, make_patch(value, before), kind
