"""A cluster that begins with the events of another one: with those that a backup had.

Its Raft log is new. So that nobody takes it for one that begins with nothing, it begins behind an entry that stands for all these events. Who has them not, as a
member that is added later, is behind, and gets them by a feed.

Every founder is made by itself, from the same backup. The configuration names the directory of each, by a number that is made of the history and the member's name: so one
that has other events, or none, does not speak for that member, and neither does one of the cluster that was backed up.
"""

from __future__ import annotations

import hashlib

import msgspec

from journal.configuration import Configuration, Peer, configuration_of, founding
from journal.environment import Disk
from journal.log.event_log import EventLog
from journal.log.raft_log import RaftLog
from journal.log.snapshot import FORMAT_VERSION, Snapshot, save_snapshot
from journal.log.timelines import Timelines
from journal.proposals.transaction_ids import IdMark
from journal.raft.identity import Identities

FIRST_INDEX = 1 << 32
"""The Raft entry that stands for the events. So members that were not restored, and begin a log of their own, know less than this one has applied, and believe it that they do
not belong (`journal.runtime.members`)."""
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
) -> None:
    """Make the rest of a replica's directory beside its event log, which is complete and durable, and holds `FIRST_INDEX` as its last Raft entry.

    Args:
        directory: the replica's.
        timelines: of the database that was backed up. The event log starts the next one.
        founders: all of them, the replica included; []: it is alone.
        own: the replica's name.
        used_us: ids of transactions up to this moment may have been used.

    Raises:
        NodeFatal, OSError: the disk fails.
    """
    # The founders are restored independently of each other, so they derive the timeline from what they share.
    seed = events.hash + cluster.encode() if founders else used_us.to_bytes(8, "big")
    events.set_timelines(timelines.branch(events.written_lsn, seed))
    configuration = Configuration()
    if founders:
        configuration = configuration_of(
            msgspec.structs.replace(member, directory=_identity(events, cluster, member.name))
            for member in founding(founders).members
        )
        Identities(disk, directory, _identity(events, cluster, own))
    log = RaftLog(disk, f"{directory}/raft")
    log.begin_after(FIRST_INDEX, _FIRST_TERM)
    log.close()
    ids = IdMark(disk, directory)
    ids.write(used_us)
    ids.close()
    names = [member.name for member in configuration.members]
    save_snapshot(
        disk,
        directory,
        Snapshot(FORMAT_VERSION, FIRST_INDEX, events.position, events.commit_ts, events.hash, names, configuration),
    )


def _identity(events: EventLog, cluster: str, name: str) -> int:
    seed = events.hash + cluster.encode() + b"\0" + name.encode()
    return int.from_bytes(hashlib.sha256(seed).digest()[:_IDENTITY_BYTES], "big") or 1
