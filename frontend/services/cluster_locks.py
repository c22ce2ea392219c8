"""The connection between a node's lock table (`frontend.locks`), its links to other nodes, and its journal."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from typing import TYPE_CHECKING

from frontend.locks.cluster_table import ClusterLockTable
from frontend.locks.frontier import ViewFrontier
from frontend.locks.takeovers import Takeovers

if TYPE_CHECKING:
    from frontend.services.backend import Backend


class ClusterLocks:
    """The locks of a node that may share its journal with others. The owner calls `maintain` once a second."""

    def __init__(self, backend: Backend) -> None:
        region, monotonic = backend.region, backend.monotonic
        self._backend = backend
        self._frontier = ViewFrontier(backend.view, monotonic, backend.hurry)
        self.table = ClusterLockTable(region.name, region.label, self._frontier, monotonic, region.wall_us)
        propose, next_txid = backend.journal.propose, backend.next_transaction_id
        self.takeovers = Takeovers(backend.view, propose, next_txid, monotonic, self._on_takeover)
        self.takeovers.is_needed = self._is_node_missing
        self._is_cut, self._cut_at = False, -math.inf  # Whether a node has no link, and the last time that one had none
        self.table.peers.serve(region.serve)
        self.table.peers.catch_up = self._catch_up
        region.on_change = self._follow_links

    def maintain(self, *, has_quorum: bool) -> None:
        """End the waits and the leases that have timed out."""
        region = self._backend.region
        self._frontier.check()
        self._note_cut()
        self.table.peers.probes = not region.fixed_coordinator
        self.table.peers.forget_ended({*region.expected_names(), *self._backend.possible_sql_members()})

        # The processes of a single node cannot be cut off from each other.
        self.takeovers.maintain(has_quorum=has_quorum or bool(region.fixed_coordinator))

    def has_reached_all_nodes(self, seconds: float) -> bool:
        """Check whether the locks of this node have been known to all others throughout the last `seconds`."""
        self._note_cut()
        return self._cut_at < self._backend.monotonic() - seconds

    def _possible_names(self) -> set[str]:
        """Return the other nodes that may hold locks. A roster lacks the members that this node has not heard from."""
        region = self._backend.region
        return {*region.known_names(), *self._backend.possible_sql_members()} - {region.name}

    def _note_cut(self) -> None:
        region, was_cut = self._backend.region, self._is_cut
        self._is_cut = not self._possible_names() <= {*region.lock_links(), *region.sought}
        if was_cut or self._is_cut:
            self._cut_at = self._backend.monotonic()

    def _follow_links(self) -> None:
        region = self._backend.region
        self._note_cut()
        self.table.peers.update(region.lock_links(), region.sought)

    def _is_node_missing(self) -> bool:
        """Check whether a node that may be running has no link. Version 0.2.0 ignores takeovers, and is left out.

        The rosters are read each time, because they fill without notice while this node starts.
        """
        region = self._backend.region
        linked = {name for name, peer in self.table.peers.by_name.items() if peer.link is not None}
        older = {*region.links, *region.distant_links} - region.lock_links().keys()
        return not self._possible_names() | region.sought <= linked | older

    def _catch_up(self, callback: Callable[[], None]) -> None:
        reads = self._backend.reads
        if reads.waits:
            reads.barrier(lambda _: callback())
        else:
            callback()

    def _on_takeover(self) -> None:
        asyncio.get_running_loop().call_soon(self.table.give_back_advisory_tokens)
