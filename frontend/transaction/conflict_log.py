"""The latest conflicts that transactions of this node have lost, for sys.conflicts.

Who has won is known by its transaction id only. The journal knows the rest, and is asked when somebody wants to know.
"""

from __future__ import annotations

from collections import Counter, deque
from dataclasses import dataclass
from operator import itemgetter

from frontend.transaction.commit_errors import LostKey
from journal.event import Provenance

CONFLICTS_MAX = 1000
KEY_BYTES_MAX = 1000
"""A longer key's values are not kept."""


@dataclass(slots=True)
class Conflict:
    """One transaction that was refused.

    Attributes:
        occurred_at: µs since 2000-01-01 UTC.
        seen_ts: commit timestamp (µs since the Unix epoch) up to which this node had applied the journal then. The winner is not behind it.
        database: OID of the one where that happened.
        relation: OID of the table, or of what had another definition.
        lost: the row; None where the schema has changed.
        txid, provenance: of the loser.
        winner: its transaction id; 0: not known.
        winner_provenance: once it was asked for.
    """

    occurred_at: int
    seen_ts: int
    database: int
    relation: int
    lost: LostKey | None
    isolation: str
    txid: int
    provenance: Provenance
    winner: int
    winner_provenance: Provenance | None = None


class Conflicts:
    """Of one node. What is too old is forgotten."""

    def __init__(self) -> None:
        self.latest: deque[Conflict] = deque(maxlen=CONFLICTS_MAX)

    def note(self, conflict: Conflict, key: bytes) -> None:
        """A transaction has lost; `key` as the verdict names it."""
        if conflict.lost is not None and len(key) > KEY_BYTES_MAX:
            conflict.lost = conflict.lost._replace(values=None)
        self.latest.append(conflict)

    def most_contended(self, since: int) -> tuple[int, int]:
        """The relation (its OID) for which most transactions were refused since a time (µs since 2000-01-01), and how many; zeros where none were."""
        counts = Counter([each.relation for each in self.latest if each.occurred_at >= since])
        return max(counts.items(), key=itemgetter(1), default=(0, 0))
