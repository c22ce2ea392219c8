"""Data directory identities, which detect a member that has lost its disk and returns under its old name.

A voter that has lost its data directory has forgotten its votes and acknowledgments, and must not rejoin as the same
voter. It cannot detect this itself, because its empty directory looks like that of a founding member, but its peers
can. Every data directory gets an identity when it is created, and every hello carries it. Each member durably records
the first identity that it sees for a name before it accepts that peer's messages. A peer that presents the same name
with another identity is rejected with a reason, and its votes and acknowledgments are never counted.

For a member that is promoted to voter later, the log records the directory identity (`Member.directory`). That check
needs no local record, and also works on members that have forgotten or never met the predecessor. The local records
cover founding members, learners and lagging members.

A name's record is removed when a configuration without that name is applied. The name can return with a new directory
once no configuration lists it as removed (`Configuration.removed`). Members that are offline can miss all of that. If
the re-added member becomes the leader, they would reject their only source of that information. So a hello also states
*when the sender was added*, according to the configuration in the sender's log. An addition later than the recorded one
is trusted: a node that has that entry has all earlier ones, including the predecessor's removal and everything
committed with the predecessor's acknowledgments (DESIGN.md). A member that has been offline has stale information. Its
rejections are valid as of its last applied entry (`TurnedAway.index`), and a node that has applied more ignores them.

An old copy of a directory has the right identity. To expose it, a directory also lists its latest *starts*, and each
peer remembers the newest. A start is a timestamp, because a copy that restarts often enough would reach any counter.
"""

from __future__ import annotations

import logging
from collections.abc import Container

import msgspec
from msgspec.structs import replace

from journal.configuration import FOUNDER, Added
from journal.disk_files import encode_checked, fatal_io, read_checked, write_file
from journal.environment import Disk

logger = logging.getLogger(__name__)

FILE_NAME = "identity"
STARTS_MAX = 64


def replaced_directory_message(name: str) -> str:
    """Return the rejection message for a member whose data directory has been replaced."""
    return (
        f"{name} has another data directory than before and has lost its Raft state. Its fleet replaces it with a new "
        "member; `boreal status` shows the progress"
    )


def remove_identities(disk: Disk, directory: str) -> None:
    """Durably remove a directory's identity, after which its former peers reject it. Raises OSError."""
    if FILE_NAME in disk.names(directory):
        disk.remove(f"{directory}/{FILE_NAME}")
        disk.fsync_directory(directory)


class _Known(msgspec.Struct, array_like=True):
    """The content of the identity file."""

    own: int
    others: dict[str, int]
    added: dict[str, Added] = msgspec.field(default_factory=dict)
    """When each of the other members was added. Founding members are omitted."""
    starts: list[int] = msgspec.field(default_factory=list)
    last_starts: dict[str, tuple[int, int]] = msgspec.field(default_factory=dict)
    """(directory identity, newest start) of each of the other members."""
    has_gone_back: bool = False


def known_peers(disk: Disk, directory: str) -> list[str]:
    """Return the names of the other members that a replica's directory has met. Raises CorruptData or OSError."""
    return sorted(read_checked(disk, f"{directory}/{FILE_NAME}", _Known).others)


def _lacks(starts: list[int], start: int) -> bool:
    """Check whether a directory with these latest starts has certainly never had `start`."""
    # A full list may have dropped the starts before its first.
    return start not in starts and (len(starts) < STARTS_MAX or start > starts[0])


class Identities:
    """The persistent identity of this data directory, and the identities seen so far for other members.

    Args:
        fresh: The identity to use if this directory has none yet. Must not be 0.

    Raises:
        CorruptData: The identity file is damaged.
        NodeFatal: The identity file cannot be written.
    """

    def __init__(self, disk: Disk, directory: str, fresh: int) -> None:
        self._disk = disk
        self._path = path = f"{directory}/{FILE_NAME}"
        if FILE_NAME in disk.names(directory):
            self._known = read_checked(disk, path, _Known)
        else:
            with fatal_io(f"cannot write {path}"):
                self._save(_Known(fresh, {}))

    @property
    def own(self) -> int:
        """Return the identity of this data directory."""
        return self._known.own

    def refusal(self, name: str, identity: int, added: Added) -> str:
        """Return the reason for rejecting a member whose directory identity has changed, or "" to accept it.

        The identity is recorded durably if the name is new or has been added again since it was recorded.

        Raises:
            OSError: The identity could not be recorded, so the peer must not be accepted.
        """
        before = self._known
        is_later = added > before.added.get(name, FOUNDER)
        if before.others.get(name) == identity and not is_later:
            return ""

        # Trust the first directory under a name, and that of a later addition. It is durable before the peer is
        # accepted, or a restart would forget which directory has voted.
        if name not in before.others or is_later:
            additions = {**before.added, name: added} if is_later else before.added
            self._save(replace(before, others={**before.others, name: identity}, added=additions))
            return ""
        return replaced_directory_message(name)

    def forget_others(self, but: Container[str] = ()) -> None:
        """Forget the identities of all members except those in `but`, so that they may return with new directories.

        Raises:
            NodeFatal: The identity file cannot be written.
        """
        known = self._known
        others = {name: identity for name, identity in known.others.items() if name in but}
        if len(others) == len(known.others):
            return
        added = {name: added for name, added in known.added.items() if name in but}
        with fatal_io(f"cannot write {self._path}"):
            self._save(replace(known, others=others, added=added))

    @property
    def starts(self) -> list[int]:
        """Return the latest starts of this directory, oldest first. All are durable."""
        return self._known.starts

    @property
    def has_gone_back(self) -> bool:
        """Check whether this directory is known to be an old copy that has not caught up yet."""
        return self._known.has_gone_back

    def last_start_of(self, name: str) -> tuple[int, int]:
        """Return (directory identity, newest start) of a peer, or (0, 0) if none is known."""
        return self._known.last_starts.get(name, (0, 0))

    def add_start(self, now_us: int) -> None:
        """Record that a new process uses this directory."""
        # The clock may have gone back, and the list must stay in order.
        start = max(now_us, max(self.starts, default=0) + 1)
        self._try_to_save(replace(self._known, starts=[*self.starts, start][-STARTS_MAX:]))

    def has_forgotten(self, seen: tuple[int, int]) -> bool:
        """Check whether a peer's `last_start_of` this member is one that this directory does not know."""
        identity, start = seen
        return identity == self.own and _lacks(self.starts, start)

    def compare_starts(self, name: str, starts: list[int], seen: tuple[int, int]) -> bool:
        """Remember the newest of a peer's `starts`. Return whether `seen` newly exposes this directory as an old copy.

        Raises:
            OSError: That could not be recorded.
        """
        known = self._known
        identity, start = self.last_start_of(name)

        # Record the peer's newest start, and drop those of former members. A start that the peer has forgotten is the
        # evidence against it, so it is kept until the peer has learned of it.
        if starts and name in known.others and (identity != known.others[name] or not _lacks(starts, start)):
            kept = {each: last for each, last in known.last_starts.items() if each in known.others}
            self._try_to_save(replace(known, last_starts={**kept, name: (known.others[name], starts[-1])}))

        # Adopt the forgotten start, so that the same evidence does not count again after this member has caught up.
        # Both changes are one write.
        if not self.has_forgotten(seen):
            return False
        self._save(replace(self._known, starts=sorted([*self.starts, seen[1]])[-STARTS_MAX:], has_gone_back=True))
        return True

    def begin_going_back(self) -> None:
        """Treat this directory as an old copy, because damage may have taken entries or a vote from it."""
        self._known = replace(self._known, has_gone_back=True)

    def end_going_back(self) -> None:
        """Record that this directory has nothing more to catch up on."""
        # The change holds for this process even if the write fails. The next one would merely catch up again.
        caught_up = replace(self._known, has_gone_back=False)
        self._try_to_save(caught_up)
        self._known = caught_up

    def _try_to_save(self, known: _Known) -> None:
        """Save a change that the member can do without. If that fails, the former state stays in effect."""
        try:
            if known != self._known:
                self._save(known)
        except OSError as error:  # a member must be able to start on a full disk
            logger.warning("could not write %s: %s", self._path, error)

    def _save(self, known: _Known) -> None:
        """Write first and adopt afterward, so that no peer is told what a restart would forget. Raises OSError."""
        write_file(self._disk, self._path, encode_checked(known))
        self._known = known
