"""Strong reads: what a node must do before a transaction or a READ COMMITTED statement takes its snapshot.

A strong read sees every transaction that was acknowledged anywhere in the cluster before the read began. On a single
node, and on a leader with a valid lease, the local storage view already contains all of them. On other nodes it may
lag, so the node first requests a read barrier (`barrier`). The connection holds back a message that takes a
snapshot until the barrier completes. A statement that is not the first of its message, such as one in a routine, waits
in its task (`frontend.session.state.context.SessionContext.catch_up`).

**Regions.** A barrier need not wait for the commits that are in flight between regions. The session then waits only for
those that write what it reads (`frontend.transaction.guarded_store`).

**Sharing.** A round trip for each statement of a trigger or a pipeline would be too slow, so statements share the
session's last barrier as long as no client can tell that they began later. That ends when more input arrives, when the
session waits (for a lock, in pg_sleep, for its client), when it calls clock_timestamp(), and after `SHARED_SECONDS`.

Parse and Describe-statement messages also wait for a barrier, because they read the catalog and must see tables created
on other nodes. AS OF reads need no barrier unless they name a position that this node has not reached
(`frontend.session.state.as_of`).

Architecture §3 describes the read paths; `deploy` implements them on top of the journal replica.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from frontend.errors import SqlError
from journal.reads.in_flight import Accept

SHARED_SECONDS = 0.1
"""How long after its end a barrier may be shared."""

BarrierDone = Callable[[SqlError | None], None]
"""A callback that is called once: with None if the storage view is up to date, or with a 57P03 error if unknown."""


class StrongReads(Protocol):
    """The mechanism by which this node ensures that a snapshot includes all acknowledged commits."""

    @property
    def waits(self) -> bool:
        """Check whether this node may lack acknowledged commits, so that a new snapshot must first wait for `barrier`.

        This is False on a single node and on a leader with a valid lease. Hot path: read for every message that may
        begin a transaction.
        """
        ...

    @property
    def path(self) -> str:
        """Return the read path in use (local or index), as reported by SHOW boreal.read_path."""
        ...

    def barrier(self, done: BarrierDone, accept: Accept | None = None) -> None:
        """Call `done` once the storage view contains every commit that was acknowledged before this call.

        The callback runs within a bounded time, and never synchronously from this call. If `accept` has been called
        before it, the storage view may still lack the commits up to that entry.
        """
        ...


class LocalReads:
    """The read path of a single node, whose storage view is always up to date."""

    waits = False
    path = "local"

    def barrier(self, done: BarrierDone, accept: Accept | None = None) -> None:
        """Raise RuntimeError: `waits` is always false, so callers never need a barrier."""
        raise RuntimeError("the local read path has no barrier")
