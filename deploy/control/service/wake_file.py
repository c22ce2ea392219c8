"""The file `wake-at` in a cluster's directory, which tells a restarted service when the cluster must run again.

It holds a Unix time. A process writes 0 before it starts its node. After a clean stop it writes the time at which work
is next due, or deletes the file if none will be. A cluster that was killed is therefore woken immediately.

The empty file `peers-lag` exists if a member may have lacked commits when this node's demand last ended. The file
`position` has the journal position at its last clean stop. A confined process has the service write these files.

A member of a replicated cluster also writes `history` when it stops or pauses, because its data may be encrypted. The
empty files `differs` and `lost` say why it can never run again (`journal.errors.HistoryDiffers`, `DirectoryLost`).
`damaged` says that its files are wrong, and `erasure` has the timestamp of the latest erasure that has been requested.
`archive-lags` exists if the node cannot write to its archive, or has stopped before that had every commit.
`scrub` has the times of the node's `scrub.json`, and says where damage remains.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Final, Literal

from msgspec import Meta, Struct

from deploy.server import confinement
from deploy.server.data.scrub import PLACES, Place, PlaceStatus
from journal.durable_files import replace_file
from journal.event import HASH_BYTES, ChainEnd

NAME: Final = "wake-at"
LAG_NAME: Final = "peers-lag"
POSITION_NAME: Final = "position"
JOBS_NAME: Final = "has-jobs"
HISTORY_NAME: Final = "history"
DIFFERS_NAME: Final = "differs"
LOST_NAME: Final = "lost"
DAMAGED_NAME: Final = "damaged"
BY_NODE: Final = "1"
"""The content of `damaged` if the node itself has stopped at the damage. A verification leaves the file empty."""
ERASURE_NAME: Final = "erasure"
ARCHIVE_LAG_NAME: Final = "archive-lags"
SCRUB_NAME: Final = "scrub"
Name = Literal[
    "wake-at",
    "peers-lag",
    "position",
    "has-jobs",
    "history",
    "differs",
    "lost",
    "damaged",
    "erasure",
    "archive-lags",
    "scrub",
]
Content = Annotated[str, Meta(pattern=r"^[0-9.]{0,160}\n?\Z")]


class HistoryNote(Struct, array_like=True, frozen=True):
    """The end of a member's event log, and (term, index) of its last applied Raft entry."""

    end: ChainEnd
    applied: tuple[int, int]


class ScrubNote(Struct, frozen=True):
    """When each place of a node was last read in full (Unix time, or 0), and where damage remains."""

    read_at: dict[Place, int] = {}
    troubled: tuple[Place, ...] = ()

    @staticmethod
    def of(places: Iterable[PlaceStatus]) -> ScrubNote:
        """Summarize the status of a node's places."""
        places = list(places)
        troubled = tuple(each.place for each in places if each.damage)
        return ScrubNote({each.place: int(each.read_at) for each in places}, troubled)


def write_note(directory: Path, name: Name, content: Content | None) -> None:
    """Replace one of the files, or delete it if `content` is None. Raise OSError on failure."""
    if confinement.current:
        confinement.call(type(None), "write_note", name, content)
    elif content is None:
        (directory / name).unlink(missing_ok=True)  # losing the deletion only causes a needless wake-up
    else:
        replace_file(directory / name, content.encode())


def withdraw_damage(directory: Path) -> None:
    """Delete a node's own note of damage, because it has started again."""
    with suppress(OSError):  # there is usually none, and the next verification deletes it too
        if (directory / DAMAGED_NAME).read_text() == BY_NODE:
            write_note(directory, DAMAGED_NAME, None)


def write_wake_time(directory: Path, wake_at: float | None) -> None:
    """Record when the cluster must run again; None means only for a client. Raise OSError on failure."""
    write_note(directory, NAME, None if wake_at is None else f"{wake_at:f}\n")


def read_wake_time(directory: Path) -> float | None:
    """Return the recorded time, None if there is none, or 0 if the file is unreadable."""
    try:
        return float((directory / NAME).read_bytes())
    except FileNotFoundError:
        return None
    except OSError, ValueError:
        return 0.0


def write_jobs(directory: Path, *, has_jobs: bool) -> None:
    """Record whether there is work that this member must take over if another one fails. Raise OSError on failure."""
    if has_jobs != (directory / JOBS_NAME).exists():
        write_note(directory, JOBS_NAME, "" if has_jobs else None)


def write_position(directory: Path, position: int) -> None:
    """Record the position at a clean stop, before the time. Raise OSError on failure."""
    write_note(directory, POSITION_NAME, f"{position}\n")


def read_position(directory: Path) -> int | None:
    """Return the position of a node that has stopped cleanly, or None if it runs or the position is unknown."""
    try:
        return None if read_wake_time(directory) == 0 else int((directory / POSITION_NAME).read_bytes())
    except OSError, ValueError:
        return None


def write_lag(directory: Path, *, has_lagging_peers: bool) -> None:
    """Record whether a member lacks commits. Raise OSError on failure."""
    write_note(directory, LAG_NAME, "" if has_lagging_peers else None)


def write_history(directory: Path, note: HistoryNote) -> None:
    """Record what a member has committed. Raise OSError on failure."""
    numbers = (note.end.position, note.end.lsn, *note.applied, int.from_bytes(note.end.hash))
    write_note(directory, HISTORY_NAME, ".".join(map(str, numbers)))


def read_history(directory: Path) -> HistoryNote | None:
    """Return what a member had when it last stopped or paused, or None if that is unknown."""
    try:
        position, lsn, term, index, digest = map(int, (directory / HISTORY_NAME).read_bytes().split(b"."))
        note = HistoryNote(ChainEnd(position, lsn, digest.to_bytes(HASH_BYTES)), (term, index))
    except OSError, OverflowError, ValueError:
        return None
    return note if max(position, lsn, term, index) < 1 << 63 else None  # it may be forged


def read_erasure(directory: Path) -> int:
    """Return the timestamp (µs) before which the cluster's history must be erased, or 0."""
    try:
        return min(int((directory / ERASURE_NAME).read_bytes()), 1 << 62)  # it may be forged
    except OSError, ValueError:
        return 0


def write_scrub(directory: Path, note: ScrubNote) -> None:
    """Record the state of a node's scrub. Raise OSError on failure."""
    fields = (f"{note.read_at.get(each, '')}.{int(each in note.troubled)}" for each in PLACES)
    write_note(directory, SCRUB_NAME, ".".join(fields))


def read_scrub(directory: Path) -> ScrubNote:
    """Return the state of a node's scrub. It has no places if the node has not run yet, or has no files."""
    try:
        fields = (directory / SCRUB_NAME).read_bytes().split(b".")
        times, flags = (dict(zip(PLACES, fields[start::2], strict=True)) for start in (0, 1))
        read_at = {place: min(int(text), 1 << 35) for place, text in times.items() if text}  # it may be forged
    except OSError, ValueError:
        return ScrubNote()
    return ScrubNote(read_at, tuple(place for place, flag in flags.items() if flag == b"1"))


def forget_journal(directory: Path) -> None:
    """Delete what a member has noted about a journal that it leaves with its files. Raise OSError on failure."""
    write_wake_time(directory, 0.0)
    for name in (HISTORY_NAME, POSITION_NAME, LAG_NAME, ARCHIVE_LAG_NAME):
        write_note(directory, name, None)


def is_unfit(directory: Path) -> bool:
    """Check whether a member has found that it can never run again."""
    return any((directory / name).exists() for name in (DIFFERS_NAME, LOST_NAME))
