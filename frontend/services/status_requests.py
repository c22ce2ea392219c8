"""Asks the node that runs a transaction whether it is still open, so that a status function need not abort it.

    asking node ──row "asked"──▶ journal ──▶ the transaction's node, at its next poll ──row with the answer──▶ journal

Nodes of different regions have no connection other than the journal. A transaction ID names its node. A session has one
request at a time, and the rows are deleted after `KEPT_POLLS`.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from struct import Struct
from typing import TYPE_CHECKING

from journal.event import Proposal, Verdict, WriteKind
from journal.proposals.transaction_ids import node_of_transaction
from storage.encoding import keys
from storage.encoding.messages import STATUS_REQUESTS_PREFIX
from storage.store import all_pairs

if TYPE_CHECKING:
    from frontend.transaction.proposer import Proposer
    from storage.view import StorageView

ENDED = "ended"
"""The answer for a transaction that no session runs any more. Only the journal knows whether it has committed."""

SILENT_SECONDS = 6.0
"""A node that has not answered after this time counts as failed, as it does for its locks."""

KEPT_POLLS = 60

_WAIT_SECONDS = 0.02
_ASKED = b"asked"
_IDS = Struct(">QQ")  # of the transaction, and of the request


class StatusRequests:
    """Makes this node's requests, and answers those about its transactions."""

    def __init__(self, node_id: int, next_number: Callable[[], int], view: StorageView, journal: Proposer) -> None:
        self._node_id = node_id
        self._next_number = next_number
        self._view = view
        self._journal = journal
        self._polls: dict[bytes, int] = {}  # by key: the number of polls that have seen the row

    def is_own(self, txid: int) -> bool:
        """Check whether a transaction ID is one of this node's."""
        return node_of_transaction(txid) == self._node_id

    def ask(self, txid: int) -> Generator[float, None, str]:
        """Return the answer of the transaction's node, `ENDED` if it is silent, or "unknown" without a quorum.

        The generator yields seconds to wait.
        """
        key, verdicts = STATUS_REQUESTS_PREFIX + _IDS.pack(txid, self._next_number()), list[Verdict]()
        self._write({key: _ASKED}, verdicts.append)
        while not verdicts:
            yield _WAIT_SECONDS
        if not verdicts[0].committed:
            return "unknown"
        for _ in range(round(SILENT_SECONDS / _WAIT_SECONDS)):
            if (answer := self._view.store.get(key, self._view.snapshot)) != _ASKED:
                return "unknown" if answer is None else answer.decode()
            yield _WAIT_SECONDS
        return ENDED

    def poll(self, status_of: Callable[[int], str]) -> None:
        """Answer the requests for this node, and delete old rows. Called once a second, which retries a failure."""
        low, view = STATUS_REQUESTS_PREFIX, self._view
        rows = dict(all_pairs(view.store.scan(low, keys.successor(low), view.snapshot)))
        self._polls = {key: self._polls.get(key, 0) + 1 for key in rows}
        changes = {key: b"" for key, count in self._polls.items() if count > KEPT_POLLS}
        for key, value in rows.items():
            if value == _ASKED and self.is_own(txid := _IDS.unpack_from(key, len(low))[0]):
                changes[key] = status_of(txid).encode()
        if changes:
            self._write(changes, lambda _: None)

    def _write(self, rows: dict[bytes, bytes], decided: Callable[[Verdict], None]) -> None:
        writes = [(key, value, int(WriteKind.UNCHECKED)) for key, value in rows.items()]
        self._journal.propose(Proposal(self._next_number(), self._view.snapshot, writes), decided)
