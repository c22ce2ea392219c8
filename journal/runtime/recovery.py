"""Startup recovery: opens a replica's on-disk state and determines where to resume.

The event log records the last Raft entry that was applied. The snapshot file, which is written before the Raft log is
compacted, gives a guaranteed lower bound for it. Later entries are adjudicated again with the same result, because
adjudication is a deterministic function of the log and the adjudicator reloads the state that it needs from the event
log.
"""

from __future__ import annotations

from dataclasses import dataclass

from journal.adjudication.adjudicator import Adjudicator
from journal.adjudication.state_machine import StateMachine
from journal.environment import Disk
from journal.errors import CorruptData, NodeFatal
from journal.event import Block, EntryKind, Fragment, decode_entry
from journal.feeds.catch_up import CatchUpMarker, read_mark
from journal.log.event_log import EventLog
from journal.log.raft_log import RaftLog
from journal.log.snapshot import Snapshot, load_snapshot
from journal.settings import ReplicaSettings


@dataclass
class Recovered:
    """A replica's on-disk state, opened and checked.

    Attributes:
        applied: The last Raft entry whose events are all in the event log.
        mark: Whether the node stopped during catch-up from a feed and must resume it. In that case the event log may be
            ahead of the Raft log.
        is_empty: True if nothing has ever been written to this directory.
    """

    snapshot: Snapshot
    events: EventLog
    log: RaftLog
    machine: StateMachine
    applied: int
    mark: CatchUpMarker
    is_empty: bool


def recover(disk: Disk, settings: ReplicaSettings) -> Recovered:
    """Open the snapshot and both logs in the replica's directory, and check that they are consistent.

    Raises:
        CorruptData: The files are damaged or inconsistent with each other.
    """
    directory = settings.directory
    disk.make_directory(directory)
    snapshot = load_snapshot(disk, directory)
    events = EventLog(
        disk,
        f"{directory}/events",
        segment_bytes=settings.event_segment_bytes,
        compressed=settings.events_compressed,
    )
    log = RaftLog(disk, f"{directory}/raft", segment_bytes=settings.raft_segment_bytes)
    if events.position < snapshot.position:
        raise CorruptData(
            f"{directory}/events ends at position {events.position}, but position {snapshot.position} was durable "
            f"before the Raft log was compacted"
        )
    applied = max(snapshot.raft_index, events.raft_index)
    mark = read_mark(disk, directory)
    is_empty = not applied and not log.last_index and mark is CatchUpMarker.NONE
    machine = StateMachine(events, adjudicator_for(events, settings), lambda index: load_fragment(log, index))
    if mark is not CatchUpMarker.NONE:
        return Recovered(snapshot, events, log, machine, applied, mark, is_empty)
    if applied > max(log.last_index, 0) or log.first_index > applied + 1:
        raise CorruptData(
            f"{directory}/raft holds entries {log.first_index} to {log.last_index}, but the event log has applied "
            f"{applied}"
        )
    log.commit_floor = applied
    restage(machine, log, applied)
    return Recovered(snapshot, events, log, machine, applied, mark, is_empty)


def adjudicator_for(events: EventLog, settings: ReplicaSettings) -> Adjudicator:
    """Create an adjudicator positioned at the end of the event log, from which it reloads state on demand."""
    return Adjudicator(
        position=events.position,
        commit_ts=events.commit_ts,
        window_us=settings.window_us,
        bulk_keys_max=settings.bulk_keys_max,
        keys_max=settings.window_keys_max,
        history=events.history,
        removed_through=lambda: events.retained_after,
    )


def restage(machine: StateMachine, log: RaftLog, applied: int) -> None:
    """Reload the fragments (batches of writes) of undecided large transactions into `machine` after a restart.

    They are read from the Raft entries up to the index `applied`.
    """
    indices = log.indices_of_kind(EntryKind.FRAGMENT, applied)
    if not indices:
        return
    indices += log.indices_of_kind(EntryKind.CONCLUSION, applied)
    for index in sorted(indices):
        decoded = decode_entry(log.entry(index)[0])
        if isinstance(decoded, Fragment):
            machine.stage(index, decoded)
        elif isinstance(decoded, Block):
            for proposal in decoded.proposals:
                if proposal.fragments:
                    machine.staging.note_commit(proposal.txid, proposal.fragments)
            machine.abandon([*decoded.abandoned, *(proposal.txid for proposal in decoded.proposals)])
    machine.expire()


def load_fragment(log: RaftLog, index: int) -> Fragment:
    """Return the fragment in the Raft entry `index`. Raises NodeFatal if the entry is not a fragment."""
    fragment = decode_entry(log.entry(index)[0])
    if not isinstance(fragment, Fragment):
        raise NodeFatal(f"Raft entry {index} should be a fragment")
    return fragment
