"""A log of the most recent conflicts that aborted transactions on this node, for sys.conflicts.

Only the transaction ID of the winner is recorded. Its other details are looked up in the journal on demand.
"""

from __future__ import annotations

from collections import Counter, deque
from dataclasses import dataclass
from operator import itemgetter
from typing import NamedTuple

from frontend.transaction.commit_errors import ConflictKey
from journal.event import Provenance

CONFLICTS_MAX = 1000
WINNERS_MAX = 10 * CONFLICTS_MAX
KEY_BYTES_MAX = 1000
"""The size up to which the log keeps the values of a key's columns. They can be far longer than the storage key."""


@dataclass(slots=True)
class Conflict:
    """One transaction that was aborted by a conflict.

    Attributes:
        occurred_at: The time of the conflict in microseconds since 2000-01-01 UTC.
        seen_ts: The commit timestamp (microseconds since the Unix epoch) up to which this node had applied the journal.
            The winner committed no later than this.
        database: The OID of the database.
        relation: The OID of the table, or of the object whose definition changed.
        lost: The conflicting row, or None for a schema conflict.
        txid, provenance: The ID and provenance of the aborted transaction.
        winner: The ID of the transaction that committed first, or 0 if unknown.
    """

    occurred_at: int
    seen_ts: int
    database: int
    relation: int
    lost: ConflictKey | None
    isolation: str
    txid: int
    provenance: Provenance
    winner: int


class NodeConflicts(NamedTuple):
    """Conflicts of one node, oldest first, with the node's name and region."""

    name: str
    region: str
    conflicts: list[Conflict]


class ConflictLog:
    """The most recent `CONFLICTS_MAX` conflicts of one node.

    Attributes:
        winners: The provenance of the winners that have been looked up, also for other nodes, by transaction ID.
    """

    def __init__(self) -> None:
        self.winners: dict[int, Provenance] = {}
        self.latest: deque[Conflict] = deque(maxlen=CONFLICTS_MAX)

    def note(self, conflict: Conflict) -> None:
        """Record a conflict, without the values of its key if they are very long."""
        if conflict.lost is not None and len(conflict.lost.stored_values()) > KEY_BYTES_MAX:
            conflict.lost = conflict.lost._replace(values=None)
        self.latest.append(conflict)

    def note_winner(self, txid: int, provenance: Provenance) -> None:
        """Keep the result of a search in the journal, because monitors read the same conflicts again and again."""
        if len(self.winners) >= WINNERS_MAX:
            del self.winners[next(iter(self.winners))]
        self.winners[txid] = provenance

    def erase(self, before_us: int) -> None:
        """Forget the conflicts that were seen before a commit timestamp, because they quote keys."""
        while self.latest and self.latest[0].seen_ts < before_us:
            self.latest.popleft()

    def most_contended(self, since: int) -> tuple[int, int]:
        """Return (OID, conflict count) for the relation with the most conflicts, or (0, 0) if there were none.

        Args:
            since: Ignore conflicts before this time, in microseconds since 2000-01-01 UTC.
        """
        counts = Counter([each.relation for each in self.latest if each.occurred_at >= since])
        return max(counts.items(), key=itemgetter(1), default=(0, 0))
