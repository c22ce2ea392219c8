"""Bootstraps a new cluster from the events in another cluster's backup.

The new Raft log starts after a placeholder entry that represents all restored events, so that it is not mistaken for
the log of an empty cluster. A member without these events, such as one added later, counts as lagging and receives them
through a feed.

Each founding member is restored independently from the same backup. The configuration records each member's directory
identity, which is derived from the event history and the member's name. A directory with different events or none is
therefore not accepted as that member, and neither is a directory from the original cluster.

A restore may end with one new event, which every member that has a storage view computes alike. It gets a later
placeholder entry. A witness cannot compute it, so it counts as lagging and receives the event through a feed.
"""

from __future__ import annotations

import hashlib

import msgspec

from journal.configuration import Configuration, Peer, configuration_of, founding
from journal.environment import Disk
from journal.event import NO_PROVENANCE, Event, Write
from journal.log.event_log import EventLog
from journal.log.raft_log import RaftLog
from journal.log.snapshot import save_snapshot
from journal.log.timelines import Timelines
from journal.proposals.transaction_ids import IdMark
from journal.raft.identity import Identities

FIRST_INDEX = 1 << 32
"""Raft index of the placeholder entry for the restored events.

Members that were not restored start their own log at a far lower index, so they believe a restored member that rejects
them (`journal.runtime.members`).
"""
_NEW_EVENT_ENTRIES = 16
_FIRST_TERM = 1
_IDENTITY_BYTES = 7


def begin_cluster(
    disk: Disk,
    directory: str,
    events: EventLog,
    timelines: Timelines,
    cluster: str,
    founders: list[Peer],
    own: str,
    used_us: int,
    writes: list[Write],
    layout: bytes = b"",
) -> list[Event]:
    """Create the Raft log, identity, transaction id mark and snapshot for a restored event log.

    The event log must be complete, and this function closes it. If restored, its last Raft entry is `FIRST_INDEX`.

    Args:
        directory: The replica's data directory.
        timelines: The timelines of the database that was backed up. The event log starts the next one.
        founders: All founding members, including this replica; empty for a single node.
        own: This replica's name.
        used_us: Transaction ids up to this timestamp may have been used.
        writes: Those of the new event that follows the restored ones. If there are none, there is no such event.
        layout: Whatever else the founding members must agree on, because `writes` depends on it.

    Returns:
        The new event, if any, for the caller's storage view.

    Raises:
        NodeFatal, OSError: A disk operation failed.
    """
    # The founding members are restored independently, so they derive the timeline from data that they share.
    seed = events.hash + cluster.encode() if founders else used_us.to_bytes(8, "big")
    events.set_timelines(timelines.branch(events.written_lsn - events.timelines.offset, seed))

    # A single node has no configuration. Creating `Identities` stores this directory's own identity.
    configuration = Configuration()
    if founders:
        configuration = configuration_of(
            msgspec.structs.replace(member, directory=_identity(seed + layout, member.name))
            for member in founding(founders).members
        )
        Identities(disk, directory, _identity(seed + layout, own))

    # A survivor's events keep their Raft indices, which may already be beyond `FIRST_INDEX`. A new event gets a later
    # index, so that a member without it is behind the others' logs and asks for a feed.
    index, added = max(FIRST_INDEX, events.raft_index), []
    if writes:
        index += _NEW_EVENT_ENTRIES
        added = [
            Event(events.position + 1, events.commit_ts + 1, 0, NO_PROVENANCE, [], [], 0, False, [], False, writes)
        ]
        events.append(index, added)
    events.close()

    # The snapshot comes last, because it says that the events are durable and that the Raft log continues them.
    log = RaftLog(disk, f"{directory}/raft")
    log.begin_after(index, _FIRST_TERM)
    log.end_loss()  # of a survivor, whose former peers are gone
    log.close()

    ids = IdMark(disk, directory)
    ids.write(used_us)
    ids.close()
    save_snapshot(disk, directory, events.snapshot(index, configuration))
    return added


def _identity(seed: bytes, name: str) -> int:
    """Derive a member's directory identity. It is never 0, which stands for an unknown directory."""
    return int.from_bytes(hashlib.sha256(seed + b"\0" + name.encode()).digest()[:_IDENTITY_BYTES], "big") or 1
