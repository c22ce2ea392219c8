"""Defects of gateways, storage nodes and retention, for each invariant of the scale-out design. See `mutants.py`.

1. There is one journal with one gapless order. Only the adjudicator decides; locks, caches and the map cannot.
2. A storage node answers only for its ranges, and only for horizon <= snapshot <= its frontier.
3. A replica's frontier moves over events that have nothing for it, and only together with its rows.
4. COMMIT is answered when the gateway has the event, and reads name their snapshot.
5. The journal removes only events that every range has on disk.
6. A gateway can be killed at any time, and needs nothing from its disk.
7. A receiver receives every write that it needs, in order, whatever its interest was before and whichever relay it has.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import msgspec

from deploy.server.data import retention
from deploy.server.node.client import Client
from journal.remote.client import JournalClient
from journal.remote.commits import Commits
from journal.remote.messages import Confirmed
from journal.remote.receiver import FeedReceiver
from journal.remote.shares import WITHHELD
from storage.before_images import RemoteBeforeImages
from storage.encoding.bounds import SYSTEM_KEYS
from storage.encoding.messages import RANGES_STORAGE_ID
from storage.mvcc.row_counts import RowCounts
from storage.ranges import system_view
from storage.ranges.read_server import ReadServer
from storage.ranges.remote_log import RemoteEventLog
from storage.ranges.remote_store import RemoteStore
from storage.ranges.storage_node import StorageNode
from storage.store import NEWEST
from storage.view import StorageView
from tests.simulation.mutants import Mutant, Replacement
from tests.simulation.run import SCALE_OUT, Plan

Function = Callable[..., Any]

BRIEF = replace(SCALE_OUT, seconds=2.5)
CALM = replace(SCALE_OUT, faults=("cut",))
LAGGING = replace(SCALE_OUT, seconds=3.0, pause_seconds=0.04, fault_pause_seconds=0.3, faults=("hold_back",))
TRANSFERS = replace(LAGGING, fault_pause_seconds=0.15, faults=("transfer", "cut"))
"""A plan in which gateways change members while their commits are under way."""
STORAGE_CRASHES = replace(SCALE_OUT, fault_pause_seconds=1.5, faults=("crash_storage_nodes",))
GATEWAY_CRASHES = replace(SCALE_OUT, seconds=4.0, fault_pause_seconds=0.6, faults=("crash_gateway",))


def _trust_row_locks(original: Function) -> Function:
    def propose(self: Any, proposal: Any, callback: Any) -> None:
        original(self, msgspec.structs.replace(proposal, snapshot=self._receiver.frontier.commit_ts), callback)

    return propose


def _catch_up_one_late(original: Function) -> Function:
    return lambda self, after, interest: original(self, after + 1, interest)


def _keep_late_reply(original: Function) -> Function:
    def keep(self: Any, snapshot: int, keys: Any, values: Any) -> None:
        original(self, snapshot, keys, values)
        for key in keys:
            self._rows[key] = snapshot, True, self._rows[key][2]

    return keep


def _any_view(original: Function) -> Function:
    def get(self: Any, request: Any) -> Any:
        view = self._admit(next(iter(self._replicas.views), None), request.snapshot)
        return view if isinstance(view, str) else [view.store.get(key, request.snapshot) for key in request.keys]

    return get


def _answer_ahead(original: Function) -> Function:
    return lambda self, view, snapshot: original(self, view, min(snapshot, view.snapshot if view else 0))


def _answer_below_horizon(original: Function) -> Function:
    return lambda self, view, snapshot: original(self, view, max(snapshot, view.horizon if view else 0))


def _skip_in_system_view(original: Function) -> Function:
    return lambda self, frontier: original(self, frontier) if self.bounds == SYSTEM_KEYS else None


def _flush_frontier_only(original: Function) -> Function:
    async def flush(self: Any, replica: Any) -> None:
        view: StorageView = replica.view
        position, waiting, view._waiting = view.frontier.position, view._waiting, []
        view.flush()
        view._waiting, replica.durable_position = waiting, position

    return flush


def _answer_at_verdict(original: Function) -> Function:
    def on_reply(self: Any, request: Any, channel: Any, reply: Any) -> None:
        original(self, request, channel, reply and msgspec.structs.replace(reply, position=0))

    return on_reply


def _skip_barrier(original: Function) -> Function:
    return lambda self, callback, accept=None: self.lifetime.loop.call_soon(callback, None)


def _confirm_at_relay(original: Function) -> Function:
    return lambda self, channel, _, reply: reply(Confirmed(None, self.frontier.position))


def _join_sent_barrier(original: Function) -> Function:
    def serve(self: Any, *request: Any) -> None:
        original(self, *request)
        for _, done in self._links.channel._open.values():
            if getattr(done, "func", None) == self._on_barrier:
                done.args[0].append(self._reads.pop())
                return

    return serve


def _read_newest(original: Function) -> Function:
    def get(self: Any, request: Any) -> Any:
        view = self._replicas.replica_for(request.keys[0])
        return original(
            self, msgspec.structs.replace(request, snapshot=max(request.snapshot, view.snapshot if view else 0))
        )

    return get


def _keep_own_count(original: Function) -> Function:
    return lambda self, storage, more: None


def _no_holds(original: Function) -> Function:
    return lambda view, ranges: []


def _applied_is_durable(original: Function) -> Function:
    async def flush(self: Any, replica: Any) -> None:
        replica.durable_position = replica.view.frontier.position

    return flush


def _newest_only(original: Function) -> Function:
    async def fetch(self: Any) -> Any:
        seed = await original(self)
        return seed._replace(versions=[*{each[0][:-8]: each for each in reversed(seed.versions)}.values()])

    return fetch


def _find_next(original: Function) -> Function:
    return lambda self, key, value: original(self, key, value + 200 * (key == "lsn"))


def _catalog_only(original: Function) -> Function:
    async def fetch(self: Any) -> Any:
        seed = await original(self)
        kept = (*system_view._WITH_HISTORY, RANGES_STORAGE_ID.to_bytes(4))
        return seed._replace(versions=[each for each in seed.versions if each[0].startswith(kept)])

    return fetch


def _image_after(original: Function) -> Function:
    return lambda self, key, commit_ts: original(self, key, commit_ts + 1)


def _ignore_slots(original: Function) -> Function:
    async def needed_us(self: Any) -> int:
        return NEWEST

    return needed_us


def _widen_lazily(original: Function) -> Function:
    return lambda self: original(self) if self._wanted.ranges is None else None


def _skip_gaps(original: Function) -> Function:
    def on_delivery(self: Any, channel: Any, delivery: Any, reply: Any) -> None:
        if self._live is not None and self.interest.ranges is not None and delivery.after > self.frontier.position:
            self.frontier = self.frontier._replace(position=delivery.after)
        original(self, channel, delivery, reply)

    return on_delivery


def _withheld_is_deleted(original: Function) -> Function:
    def follow(self: Any, events: Any) -> None:
        for event in events:
            event.writes = [(key, b"" if value == WITHHELD else value, kind) for key, value, kind in event.writes]
        original(self, events)

    return follow


def _observe_keys(original: Function) -> Function:
    return lambda self, observer: setattr(self, "_observer", observer)


def _mutant(
    what: str, owner: object, method: str, replacement: Replacement, plan: Plan = BRIEF, seed: int = 1
) -> Mutant:
    return Mutant(what, owner, method, replacement, plan=plan, first_seed=seed)


SCALE_OUT_MUTANTS: dict[str, Mutant] = {
    "1_trust_row_locks": _mutant(
        "a gateway's locks stand in for the conflict check", Commits, "propose", _trust_row_locks
    ),
    "1_catch_up_gap": _mutant(
        "a replica that catches up misses an event", FeedReceiver, "events", _catch_up_one_late, seed=3
    ),
    "1_cache_late_reply": _mutant(
        "a reply is cached as current although its row has changed since",
        RemoteStore,
        "_keep",
        _keep_late_reply,
        LAGGING,
        seed=4,
    ),
    "2_outside_range": _mutant("a view answers for keys outside its range", ReadServer, "_get", _any_view),
    "2_above_frontier": _mutant("a replica that is behind answers", ReadServer, "_admit", _answer_ahead, LAGGING),
    "2_below_horizon": _mutant(
        "a replica answers after it has collected the versions",
        ReadServer,
        "_admit",
        _answer_below_horizon,
        CALM,
        seed=13,
    ),
    "3_frontier_stands": _mutant(
        "the frontier stays at the last event with rows", StorageView, "skip_to", _skip_in_system_view
    ),
    "3_frontier_flushed_alone": _mutant(
        "a flush stores the frontier without the buffered rows",
        StorageNode,
        "_flush",
        _flush_frontier_only,
        STORAGE_CRASHES,
    ),
    "3_merge_loses_counts": _mutant(
        "a merged view counts the rows of only one range", RowCounts, "extend", _keep_own_count, CALM
    ),
    "4_answer_at_verdict": _mutant(
        "COMMIT is answered when the member has the event", Commits, "_on_reply", _answer_at_verdict, TRANSFERS
    ),
    "4_no_barrier": _mutant(
        "a strong read takes the gateway's frontier as it is", JournalClient, "barrier", _skip_barrier, LAGGING, seed=3
    ),
    "4_relay_confirms": _mutant(
        "a relay confirms a barrier without asking", JournalClient, "_serve_barrier", _confirm_at_relay, LAGGING
    ),
    "4_relay_joins_sent": _mutant(
        "a relay adds a barrier to one that it has sent",
        JournalClient,
        "_serve_barrier",
        _join_sent_barrier,
        LAGGING,
        seed=4,
    ),
    "4_read_newest": _mutant(
        "a storage node reads at its own frontier", ReadServer, "_get", _read_newest, LAGGING, seed=5
    ),
    "5_no_hold": _mutant(
        "retention ignores the storage nodes", retention, "storage_holds", _no_holds, STORAGE_CRASHES, seed=2
    ),
    "5_applied_is_durable": _mutant(
        "a replica reports what it has applied as durable",
        StorageNode,
        "_flush",
        _applied_is_durable,
        STORAGE_CRASHES,
        seed=5,
    ),
    "6_sequences_forgotten": _mutant(
        "a restarted gateway fetches only the catalog and the map",
        Client,
        "_fetch_system_keys",
        _catalog_only,
        GATEWAY_CRASHES,
    ),
    "6_history_forgotten": _mutant(
        "a restarted gateway has only the newest catalog",
        Client,
        "_fetch_system_keys",
        _newest_only,
        GATEWAY_CRASHES,
        seed=7,
    ),
    "7_widen_lazily": _mutant("a new range is asked for only later", FeedReceiver, "_widen", _widen_lazily),
    "7_skip_gaps": _mutant(
        "what a relay has lost is skipped", FeedReceiver, "_on_delivery", _skip_gaps, LAGGING, seed=7
    ),
    "7_withheld_is_deleted": _mutant(
        "a value that was not sent counts as a deletion", RemoteStore, "follow", _withheld_is_deleted
    ),
    "cdc_keys_only": _mutant("a change stream begins without values", FeedReceiver, "observe", _observe_keys, seed=2),
    "cdc_image_after": _mutant("a before-image is read after its event", RemoteBeforeImages, "get", _image_after),
    "cdc_slots_ignored": _mutant(
        "storage nodes collect what a slot needs", Client, "needed_us", _ignore_slots, CALM, seed=3
    ),
    "cdc_resume_late": _mutant("a stream resumes one event late", RemoteEventLog, "find", _find_next),
}
