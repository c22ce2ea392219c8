"""Turns a member that has outlived its cluster's majority into a single node.

A commit is acknowledged as soon as a majority has its Raft entry, which is before a follower learns that it is
committed. The survivor cannot tell which entries at the end of its log were acknowledged, so it applies all of them.
Some may belong to transactions whose clients got no answer.

The event log stays in place and begins a new timeline, as in a restore (`journal.runtime.restore_bootstrap`). Each
function can be run again after a crash. All raise CorruptData, NodeFatal or OSError, and the replica must be stopped.
"""

from __future__ import annotations

from functools import partial

from journal.adjudication.state_machine import StateMachine
from journal.configuration import Peer
from journal.environment import Disk
from journal.event import Event
from journal.feeds.catch_up import CatchUpMarker, remove_mark, write_mark
from journal.log.checkpoint import remove_checkpoint
from journal.log.event_log import EventLog
from journal.proposals.transaction_ids import IdMark
from journal.raft.identity import remove_identities
from journal.runtime.recovery import Recovered, adjudicator_for, apply_entry, load_fragment, recover, restage
from journal.runtime.restore_bootstrap import begin_cluster
from journal.settings import ReplicaSettings


class _Discarding(EventLog):
    """Takes the place of an event log for a state machine whose events must not be kept."""

    def __init__(self, events: EventLog) -> None:
        self.position, self.commit_ts = events.position, events.commit_ts

    def append_later(self, raft_index: int, events: list[Event]) -> None:
        """Discard the events."""

    def append_part(self, raft_index: int, event: Event, packed: bytes) -> None:
        """Discard the part."""


def survey(disk: Disk, settings: ReplicaSettings) -> tuple[int, int]:
    """Return the last position and commit timestamp (µs) that `complete_events` would reach, without applying."""
    found = recover(disk, settings, is_survivor=True)
    log, events = found.log, found.events

    # The entries are adjudicated by a second state machine, so that the event log stays as it is.
    machine = StateMachine(_Discarding(events), adjudicator_for(events, settings), partial(load_fragment, log))
    if found.mark is CatchUpMarker.NONE:  # during a catch-up, the Raft log is older than the events
        restage(machine, log, found.applied)
        _apply_entries(found, machine)
    events.close()
    log.close()
    return machine.frontier


def complete_events(disk: Disk, settings: ReplicaSettings) -> None:
    """Apply all Raft entries to the event log. The old cluster may decide otherwise, so it will reject this member."""
    found = recover(disk, settings, is_survivor=True)
    remove_checkpoint(disk, settings.directory)  # it has copies of the identity and of the old cluster's snapshot
    remove_identities(disk, settings.directory)
    if found.mark is CatchUpMarker.NONE:  # during a catch-up, the Raft log is older than the events
        _apply_entries(found, found.machine)
    found.events.close()
    found.log.close()


def found_cluster(disk: Disk, settings: ReplicaSettings, founders: list[Peer]) -> None:
    """Complete the event log, and begin a new Raft log after it. Without `founders`, it is that of a single node."""
    complete_events(disk, settings)

    # The new cluster must not reuse the transaction ids of the old one. `ids.us` remains readable after `close`.
    directory, ids = settings.directory, IdMark(disk, settings.directory)
    ids.close()

    # A crash may leave the Raft log half replaced. With the catch-up marker, the next attempt does not take that for
    # damage, and applies no entries.
    write_mark(disk, directory, CatchUpMarker.BEHIND)
    events = EventLog(disk, f"{directory}/events", segment_bytes=settings.event_segment_bytes)
    used_us = max(ids.us, events.commit_ts)  # `ids` covers only this member's ids, and is 0 if it has used none
    begin_cluster(disk, directory, events, events.timelines, settings.cluster, founders, settings.name, used_us, [])
    remove_mark(disk, directory)


def _apply_entries(found: Recovered, machine: StateMachine) -> None:
    """Apply the entries after `found.applied`."""
    for index in range(found.applied + 1, found.log.last_index + 1):
        for _ in apply_entry(machine, index, found.log.entry(index)[0]):
            found.events.write_behind()  # No background task writes the queued events here.
