"""Startup recovery: opens a replica's on-disk state and determines where to resume.

The event log records the last Raft entry that was applied. The snapshot file, which is written before the Raft log is
compacted, gives a guaranteed lower bound for it. Later entries are adjudicated again with the same result, because
adjudication is a deterministic function of the log and the adjudicator reloads the state that it needs from the event
log.

**Damage** is handled in this order. The checkpoint (`journal.log.checkpoint`) says what was durable.

1. A small file is restored from its copy in the checkpoint.
2. If the event log ends early, it continues after the checkpoint, and `journal.runtime.repair` fills the gap later.
3. A damaged Raft log is replaced with its sound entries after the checkpoint (`journal.log.raft_salvage`). If one of
   them is lost, a member records that loss, and gets the entry from its peers. A single node has no other copy. It
   refuses to start, before anything has been removed.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cached_property, partial
from typing import NamedTuple

from msgspec.structs import replace

from journal.adjudication.adjudicator import Adjudicator
from journal.adjudication.state_machine import StateMachine
from journal.configuration import decode_configuration
from journal.disk_files import decode_checked, fatal_io, read_file, reading, write_file
from journal.environment import Disk
from journal.errors import CorruptData, NodeFatal
from journal.event import Block, EntryKind, Fragment, decode_entry
from journal.feeds.catch_up import CatchUpMarker, read_mark, write_mark
from journal.log import snapshot as snapshot_file
from journal.log import timelines
from journal.log.checkpoint import Checkpoint, load_checkpoint, write_checkpoint
from journal.log.event_log import EventLog
from journal.log.event_segments import begin_log
from journal.log.raft_log import Loss, RaftLog
from journal.log.raft_salvage import Entries, SoundEntries
from journal.log.snapshot import NOTHING, Snapshot, decode_snapshot, load_snapshot, save_snapshot
from journal.raft import identity
from journal.settings import ReplicaSettings

logger = logging.getLogger(__name__)


def _identity_version(path: str, content: bytes) -> int:
    """Raise CorruptData if an identity file is damaged. Otherwise return its version, which is always 0."""
    decode_checked(path, content, list[object])
    return 0  # the peers recognize an outdated identity


_COPIED_FILES: dict[str, Callable[[str, bytes], int]] = {
    snapshot_file.FILE_NAME: lambda path, content: decode_snapshot(path, content).raft_index,
    identity.FILE_NAME: _identity_version,
    f"events/{timelines.FILE_NAME}": lambda path, content: timelines.decode_timelines(path, content).number,
}
"""The small files that a checkpoint copies. Each function checks a content, and returns its version."""


@dataclass
class Recovered:
    """A replica's on-disk state, opened and checked.

    Attributes:
        applied: The last Raft entry whose events are all in the event log.
        mark: Whether the node stopped during catch-up from a feed and must resume it. In that case the event log may be
            ahead of the Raft log.
        is_empty: True if the directory has never received an entry or event.
    """

    snapshot: Snapshot
    events: EventLog
    log: RaftLog
    machine: StateMachine
    applied: int
    mark: CatchUpMarker
    is_empty: bool


def recover(disk: Disk, settings: ReplicaSettings, *, has_peers: bool = False, is_survivor: bool = False) -> Recovered:
    """Open the snapshot and both logs in the replica's directory, and check that they are consistent.

    Args:
        has_peers: Whether the settings name other members. The journal's own configuration takes precedence.
        is_survivor: Whether all other members are lost, so that none can supply a damaged entry.

    Raises:
        CorruptData: The files are damaged or inconsistent with each other, and no peer can supply what is missing.
    """
    directory = settings.directory
    disk.make_directory(f"{directory}/events")
    snapshot, checkpoint = _load_small_files(disk, directory)

    # Opening is deferred, so nothing is truncated until both logs have been seen and the node is known to go on.
    open_log = partial(
        RaftLog, disk, f"{directory}/raft", segment_bytes=settings.raft_segment_bytes, durable=checkpoint.point
    )
    salvage = _Salvage(disk, settings, checkpoint, has_peers=has_peers, is_survivor=is_survivor)
    log = None
    try:
        log = open_log(is_deferred=True)
    except CorruptData as error:
        salvage.problem = str(error)

    def check_entries(applied: int) -> None:
        """Raise CorruptData if entries after `applied` are lost, and no peer can supply them."""
        if log is not None and not salvage.problem:
            salvage.problem = _find_gap(disk, directory, log, applied)
        if salvage.problem:
            salvage.require_copy(applied)

    durable = checkpoint.snapshot
    if durable.position and not _has_event_files(disk, directory):
        # The whole event log is gone. A single node goes on only if nothing is lost, since a volume may be unmounted.
        # Either the Raft log still has every entry, or a member begins an empty log, which its peers fill.
        if log is not None and log.first_index == 1 and log.last_index >= durable.raft_index and not snapshot.position:
            durable = NOTHING
        elif checkpoint.beginning is not None and not salvage.is_alone:
            with fatal_io(f"cannot create the event log in {directory}"):
                begin_log(disk, f"{directory}/events", checkpoint.beginning)

    # The event log calls `check_entries` before it drops a damaged end, which only the Raft log can bring back.
    events = EventLog(
        disk,
        f"{directory}/events",
        segment_bytes=settings.event_segment_bytes,
        compressed=settings.events_compressed,
        durable=durable,
        before_truncation=check_entries,
    )
    check_entries(max(snapshot.raft_index, events.raft_index))

    # From here on the start cannot be refused, so the Raft log may be changed.
    if log is None or salvage.problem:
        if log is not None:
            log.abandon()
        snapshot = salvage.replace_log(events)
        log = open_log()
    else:
        log.finish_opening()
    if checkpoint.point.is_end:  # from now on, the Raft log may have more than the checkpoint says
        write_checkpoint(disk, directory, replace(checkpoint, point=replace(checkpoint.point, is_end=False)))

    # The snapshot may be ahead of the last event, because some entries have no events.
    applied = max(snapshot.raft_index, events.raft_index)

    # pysyncobj puts one entry into an empty log, and a joining node may have stopped between that and its marker.
    has_no_entries = log.last_index <= 1
    is_new = settings.joining and has_no_entries
    mark = read_mark(disk, directory, if_damaged=CatchUpMarker.JOINING if is_new else CatchUpMarker.BEHIND)
    is_empty = not applied and has_no_entries and mark is CatchUpMarker.NONE
    machine = StateMachine(events, adjudicator_for(events, settings), lambda index: load_fragment(log, index))

    # An interrupted catch-up starts again, and sets all of this at its end.
    if mark is CatchUpMarker.NONE:
        assert log.first_index <= applied + 1 <= log.last_index + 1, "the Raft log continues the events"
        log.commit_floor = applied
        restage(machine, log, applied)
    return Recovered(snapshot, events, log, machine, applied, mark, is_empty)


def _load_small_files(disk: Disk, directory: str) -> tuple[Snapshot, Checkpoint]:
    """Restore the small files from the checkpoint, and return the snapshot and a checkpoint that is at least as new."""
    checkpoint = load_checkpoint(disk, directory)
    restore_small_files(disk, directory, checkpoint)
    snapshot = load_snapshot(disk, directory)

    # A catch-up writes a snapshot without a checkpoint, and may have replaced the checkpoint's last entry since.
    if checkpoint.snapshot.raft_index < snapshot.raft_index:
        point = replace(checkpoint.point, last=(0, 0), is_end=False)
        checkpoint = replace(checkpoint, snapshot=snapshot, point=point)
    return snapshot, checkpoint


def _has_event_files(disk: Disk, directory: str) -> bool:
    return any(name.endswith((".log", ".index")) for name in disk.names(f"{directory}/events"))


def verify_journal(disk: Disk, directory: str) -> EventLog:
    """Read all files of a stopped replica, and return its event log, which the caller must close. Nothing is repaired.

    Raises:
        CorruptData: A file is damaged.
    """
    checkpoint = load_checkpoint(disk, directory)
    for name, version_of in _COPIED_FILES.items():
        path, copy = f"{directory}/{name}", checkpoint.files.get(name)
        if copy and _read_small_file(disk, directory, name).version < version_of(path, copy):
            raise CorruptData(f"{path} is damaged, missing or outdated")

    # Opening the Raft log reads and checks every record.
    RaftLog(disk, f"{directory}/raft", durable=checkpoint.point, is_deferred=True).abandon()

    # Nothing is appended here, so the newest segment must not grow: the node may use a smaller size than the default.
    events = EventLog(disk, f"{directory}/events", segment_bytes=0, durable=checkpoint.snapshot, is_strict=True)
    for _ in events.verify():
        pass
    return events


def _is_catching_up(disk: Disk, directory: str) -> bool:
    return read_mark(disk, directory) is not CatchUpMarker.NONE


def _find_gap(disk: Disk, directory: str, log: RaftLog, applied: int) -> str:
    """Return how a Raft log without damaged records fails to continue after the entry `applied`, or ""."""
    # During a catch-up, the events are expected to be ahead of the Raft log.
    if log.first_index <= applied + 1 <= log.last_index + 1 or _is_catching_up(disk, directory):
        return ""
    return (
        f"{directory}/raft holds entries {log.first_index} to {log.last_index}, but the event log has applied {applied}"
    )


class _Salvage:
    """Decides what a damaged Raft log keeps, and what the node must get from its peers.

    Args:
        checkpoint: No entry up to its snapshot is needed, except for the fragments of its undecided transactions.

    Attributes:
        problem: The damage, or "" while none is known.
    """

    def __init__(
        self,
        disk: Disk,
        settings: ReplicaSettings,
        checkpoint: Checkpoint,
        *,
        has_peers: bool,
        is_survivor: bool,
    ) -> None:
        self._disk = disk
        self._directory = settings.directory
        self._point = checkpoint.point
        self._durable = checkpoint.snapshot
        self._has_peers = has_peers
        self._is_survivor = is_survivor
        self._name = settings.name
        self.problem = ""

    @cached_property
    def _entries(self) -> SoundEntries:
        """Return the entries that can still be read. The files are scanned only if there is damage."""
        return SoundEntries(self._disk, f"{self._directory}/raft", self._point)

    @cached_property
    def is_alone(self) -> bool:
        """Check whether no other voter exists that could have a lost entry."""
        # The newest configuration counts, committed or not. Before the first one, only the settings name the members.
        entries, configuration = self._entries, self._durable.configuration
        later = [each for each in entries.indices_of_kind(EntryKind.MEMBERSHIP) if each > self._durable.raft_index]
        if later:
            configuration = decode_configuration(entries.entry(later[-1])[0])
        has_voters = bool(set(configuration.voters) - {self._name}) if configuration.members else self._has_peers
        return self._is_survivor or not has_voters

    def _is_end_known(self, applied: int) -> bool:
        """Check whether the log certainly had no entry after its last sound one."""
        # A later event shows that the checkpoint is outdated, and so is what it says about the end.
        return self._entries.is_end_known and applied <= self._entries.last[1]

    def require_copy(self, applied: int) -> None:
        """Raise CorruptData if this node is alone, and has lost something that it needs after the entry `applied`."""
        if not self.is_alone:
            return

        # Every later entry may have been acknowledged to a client, so none may be missing.
        entries, applied = self._entries, max(applied, self._durable.raft_index)
        needed = range(applied + 1, entries.last[1] + 1)
        lost = next((f"Raft entry {index}" for index in needed if index not in entries), "")

        # Damage at the end may hide further entries, unless it is a single record whose events exist.
        is_last_applied = entries.ends_with_one_record and applied == entries.last[1] + 1
        if not lost and not (self._is_end_known(applied) or is_last_applied):
            lost = f"the end of the Raft log, after entry {applied}"

        # Earlier entries matter only as fragments of a transaction that has yet to be applied.
        if not lost and self._first_needed(applied) is None:
            lost = "the beginning of a large transaction"
        if lost:
            raise CorruptData(f"{self.problem}; no other copy has {lost}, which may hold committed transactions")

    def _first_needed(self, applied: int) -> int | None:
        """Return the first entry that a single node needs to apply those after `applied`, or None if one is lost."""
        entries = self._entries
        lacking: dict[int, int] = {}  # per transaction that ends after `applied`, the fragments not found yet
        for index in entries.indices_of_kind(EntryKind.CONCLUSION):
            block = decode_entry(entries.entry(index)[0]) if index > applied else None
            if isinstance(block, Block):
                lacking |= {proposal.txid: proposal.fragments for proposal in block.proposals}

        # Going backward finds the fragments that belong to the proposal, and not those of an abandoned attempt.
        first = applied + 1
        fragment_indices = entries.indices_of_kind(EntryKind.FRAGMENT) if lacking else []
        for index in reversed(fragment_indices):
            txid = load_fragment(entries, index).txid
            if lacking.get(txid):
                lacking[txid] -= 1
                first = min(first, index)

        # A Raft log has no gaps, so the entries between the fragments must be sound too.
        is_complete = not any(lacking.values()) and all(index in entries for index in range(first, applied + 1))
        return first if is_complete else None

    def replace_log(self, events: EventLog) -> Snapshot:
        """Durably start a new Raft log with the entries that are needed and sound, and return its snapshot."""
        logger.error("%s; replacing the Raft log with its sound entries", self.problem)
        with fatal_io(f"cannot replace the damaged Raft log in {self._directory}"):
            return self._replace_alone(events) if self.is_alone else self._replace_in_cluster(events)

    def _replace_alone(self, events: EventLog) -> Snapshot:
        """Keep the entries after the event log, which `require_copy` has found to be sound."""
        entries, durable = self._entries, self._durable
        applied = max(durable.raft_index, events.raft_index)
        first = self._first_needed(applied)
        assert first is not None, "`require_copy` has found all that is needed"

        # The membership entries up to `applied` are dropped, so the new snapshot must carry the last of them.
        configuration = durable.configuration
        for index in entries.indices_of_kind(EntryKind.MEMBERSHIP):
            if durable.raft_index < index <= applied:
                configuration = decode_configuration(entries.entry(index)[0])
        snapshot = events.snapshot(applied, configuration)

        # The snapshot comes first, because it is what allows the log to begin later.
        save_snapshot(self._disk, self._directory, snapshot)

        # A survivor returns to its cluster unless the operator confirms, and must then know that a vote may be lost.
        is_whole = not self._is_survivor or (self._is_end_known(applied) and entries.is_vote_known)
        loss = None if is_whole else Loss(entries.last, applied)

        # The new log begins with a placeholder for the entry before the first that is needed.
        placeholder_index = max(first - 1, 1)
        _, last_index = entries.last
        placeholder = entries.term_at_most(placeholder_index), placeholder_index
        entries.write_log(placeholder, max(last_index, placeholder_index), loss)
        return snapshot

    def _replace_in_cluster(self, events: EventLog) -> Snapshot:
        """Keep the entries after the checkpoint up to the first damage, and record the loss of the others."""
        entries, durable = self._entries, self._durable
        applied = max(durable.raft_index, events.raft_index)

        # The new log begins with a placeholder whose term must be exact. Entry 1 is the same in all logs.
        start, has_fragments = (0, 1), not durable.staged_from
        term = entries.term_of(durable.raft_index)
        if term is not None:
            start = term, durable.raft_index

        # Undecided large transactions need an earlier beginning, which helps only if no damage follows it.
        term = entries.term_of(durable.staged_from - 1) if durable.staged_from else None
        if term is not None:
            before_fragments = term, durable.staged_from - 1
            _, reached_index = entries.continuation(before_fragments)
            if reached_index >= durable.raft_index:
                start, has_fragments = before_fragments, True
        end_term, end_index = end = entries.continuation(start)

        # A lost record may have replaced the entries before it with those of another term.
        is_end_known = self._is_end_known(applied)
        last_term, _ = entries.last
        is_current = applied <= durable.raft_index or (is_end_known and end_term == last_term)

        # If the kept entries cannot continue the events, a feed must. An existing marker may say JOINING, and stays.
        continues_events = end_index >= applied and is_current and has_fragments
        if not continues_events and not _is_catching_up(self._disk, self._directory):
            write_mark(self._disk, self._directory, CatchUpMarker.BEHIND)

        # The member may have acknowledged what it drops here. The recorded loss makes it vote as if it still had that.
        loss = Loss(entries.last, applied, is_exact=is_end_known and entries.is_vote_known)
        is_whole = loss.is_exact and end >= entries.last
        if durable.raft_index:
            save_snapshot(self._disk, self._directory, durable)
        entries.write_log(start, end_index, None if is_whole else loss)
        return durable


def save_checkpoint(disk: Disk, directory: str, checkpoint: Checkpoint) -> None:
    """Write a checkpoint with copies of the small files. It may run in another thread. Raises NodeFatal."""
    files = {}
    with fatal_io(f"cannot read the files in {directory}"):
        for name in _COPIED_FILES:
            files[name] = _read_small_file(disk, directory, name).content
        if not all(files.values()):  # the copy of a file that is damaged or missing is its last one
            earlier = load_checkpoint(disk, directory).files
            files = {name: content or earlier.get(name, b"") for name, content in files.items()}
    write_checkpoint(disk, directory, replace(checkpoint, files=files))


def restore_small_files(disk: Disk, directory: str, checkpoint: Checkpoint) -> None:
    """Replace the small files that are damaged, missing or outdated with their copies. Raises NodeFatal."""
    for name, version_of in _COPIED_FILES.items():
        path, copy = f"{directory}/{name}", checkpoint.files.get(name)
        with fatal_io(f"cannot restore {path}"):
            if copy and _read_small_file(disk, directory, name).version < version_of(path, copy):
                logger.warning("%s is damaged, missing or outdated; restoring it from the checkpoint", path)
                write_file(disk, path, copy)


class _SmallFile(NamedTuple):
    content: bytes
    version: int


def _read_small_file(disk: Disk, directory: str, name: str) -> _SmallFile:
    """Read one of `_COPIED_FILES`. If it is damaged or missing, it counts as empty and as older than any copy."""
    path = f"{directory}/{name}"
    try:
        with reading(path):
            content = read_file(disk, path)
        return _SmallFile(content, _COPIED_FILES[name](path, content))
    except FileNotFoundError, CorruptData:
        return _SmallFile(b"", -1)


def adjudicator_for(events: EventLog, settings: ReplicaSettings, after: tuple[int, int] | None = None) -> Adjudicator:
    """Create an adjudicator that reloads its state from the event log on demand.

    Args:
        after: The (position, commit timestamp) of the last event that it knows. By default the end of the log.
    """
    position, commit_ts = after or (events.position, events.commit_ts)
    return Adjudicator(
        position=position,
        commit_ts=commit_ts,
        window_us=settings.window_us,
        bulk_keys_max=settings.bulk_keys_max,
        keys_max=settings.window_keys_max,
        history=events.history,
        removed_through=lambda: events.retained_after,
    )


def restage(machine: StateMachine, log: Entries, applied: int) -> None:
    """Reload the fragments (batches of writes) of undecided large transactions into `machine` after a restart.

    They are read from the Raft entries up to the index `applied`.
    """
    indices = log.indices_of_kind(EntryKind.FRAGMENT, applied)
    if not indices:
        return

    # Fragments and conclusions are replayed in log order, without verdicts, which leaves the undecided transactions.
    indices += log.indices_of_kind(EntryKind.CONCLUSION, applied)
    for index in sorted(indices):
        decoded = decode_entry(log.entry(index)[0])
        if isinstance(decoded, Fragment):
            machine.stage(index, decoded)
        elif isinstance(decoded, Block):
            # The verdict is not known here, so each proposal counts as one that may have committed.
            for proposal in decoded.proposals:
                if proposal.fragments:
                    machine.staging.note_commit(proposal.txid, proposal.fragments)
            machine.abandon([*decoded.abandoned, *(proposal.txid for proposal in decoded.proposals)])

    machine.expire()


def load_fragment(log: Entries, index: int) -> Fragment:
    """Return the fragment in the Raft entry `index`. Raises NodeFatal if the entry is not a fragment."""
    fragment = decode_entry(log.entry(index)[0])
    if not isinstance(fragment, Fragment):
        raise NodeFatal(f"Raft entry {index} should be a fragment")
    return fragment


def apply_entry(machine: StateMachine, index: int, command: bytes) -> Iterator[object]:
    """Apply an entry in steps, outside a running replica, with the same decisions as `journal.runtime.applier`."""
    content = decode_entry(command)
    if isinstance(content, Fragment):
        machine.stage(index, content)
    elif isinstance(content, Block):
        machine.abandon(content.abandoned)
        if len(content.proposals) == 1 and content.proposals[0].fragments:
            _, steps = machine.conclude(index, content.timestamp, content.proposals[0])
            yield from steps or ()  # There are none if the transaction is rejected.
        elif content.proposals:
            machine.apply(index, content.timestamp, content.proposals)

    # Callers collect new events only after a step, so every entry ends with a step, even if it has no event.
    yield None
