"""What a backup holds, told by the names of its objects alone.

    boreal-backup.json                                      that it is one, and of which cluster
    events/FIRST-LAST-TIME-BEFORE-AFTER                     a piece: the events of these positions
    bases/POSITION-TIME-BEGUN/…                             the tables as they were there: the files of a view, and `manifest`

TIME is the commit timestamp of the last event. BEFORE and AFTER are the hash chain's value there, shortened. So a name tells what is in a piece, two objects of one
name are the same, and nothing has to be kept up to date beside the pieces, by whoever writes them. Pieces may overlap, since several
members of a cluster may write them at once; what is in another one entirely can go at any time.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from itertools import accumulate
from typing import NamedTuple

from deploy.backup.encryption import SUFFIX
from deploy.backup.target import Item

MARK = "boreal-backup.json"
EVENTS = "events"
BASES = "bases"
MANIFEST = "manifest"
_HASH_DIGITS = 16


class Piece(NamedTuple):
    """Events of contiguous positions.

    Attributes:
        commit_ts: of the last one (µs).
        before, after: the hash chain's value before the first and behind the last one, shortened (`short_hash`).
    """

    first: int
    last: int
    commit_ts: int
    before: str
    after: str
    name: str = ""
    byte_count: int = 0


class Base(NamedTuple):
    """A copy of the tables.

    Attributes:
        position, commit_ts: of the last event that they contain.
        folder: where its files are.
        manifest: name of the object that lists them; written last, so that a base without it is none.
    """

    position: int
    commit_ts: int
    folder: str
    manifest: str
    byte_count: int

    def file_name(self, name: str) -> str:
        """Of the object with one of its files."""
        return f"{self.folder}/{name}{SUFFIX if self.manifest.endswith(SUFFIX) else ''}"


class Catalogue(NamedTuple):
    """Both, in order.

    Attributes:
        remains: objects that belong to no base: it is being written, or that ended too early.
    """

    pieces: list[Piece]
    bases: list[Base]
    remains: list[Item] = []


def short_hash(value: bytes) -> str:
    """The hash chain's value, as names have it."""
    return value.hex()[:_HASH_DIGITS]


def piece_name(piece: Piece, suffix: str) -> str:
    """Of the object."""
    return f"{EVENTS}/{piece.first:016d}-{piece.last:016d}-{piece.commit_ts:016d}-{piece.before}-{piece.after}{suffix}"


def base_folder(position: int, commit_ts: int, now_ns: int) -> str:
    """Of the objects of a base that is begun now, which tells it from those that others write."""
    return f"{BASES}/{position:016d}-{commit_ts:016d}-{now_ns:019d}"


def begun_ns(name: str) -> int:
    """When the base was begun that an object belongs to; what does not say so is left for ever."""
    number = name.partition("/")[2].partition("/")[0].rpartition("-")[2]
    return int(number) if number.isdecimal() else 1 << 63


def read_catalogue(items: Iterable[Item]) -> Catalogue:
    """What these objects are. Objects that a backup does not write are left alone."""
    pieces = []
    files: dict[str, list[Item]] = {}
    for item in items:
        kind, _, rest = item.name.partition("/")
        parts = rest.removesuffix(SUFFIX).split("-")
        if kind == EVENTS and len(parts) == 5 and all(part.isdecimal() for part in parts[:3]):
            numbers = [int(part) for part in parts[:3]]
            pieces.append(Piece(numbers[0], numbers[1], numbers[2], parts[3], parts[4], item.name, item.byte_count))
        elif kind == BASES:
            files.setdefault(item.name.rpartition("/")[0], []).append(item)
    bases = []
    remains: list[Item] = []
    for folder, found in files.items():
        manifest = next((item.name for item in found if item.name.removesuffix(SUFFIX) == f"{folder}/{MANIFEST}"), "")
        parts = folder.removeprefix(f"{BASES}/").split("-")
        if manifest and len(parts) == 3 and all(part.isdecimal() for part in parts):
            size = sum([item.byte_count for item in found])
            bases.append(Base(int(parts[0]), int(parts[1]), folder, manifest, size))
        else:
            remains += found
    return Catalogue(sorted(pieces), sorted(bases), remains)


def chain_to(pieces: Sequence[Piece], position: int) -> list[Piece]:
    """The pieces that lead to the event at a position without a gap, from as far back as there are any; none that another one makes superfluous."""
    pieces = sorted(pieces)
    reach = list(accumulate([piece.last for piece in pieces], max))
    chain: list[Piece] = []
    while True:
        place = bisect_right(pieces, position, key=lambda piece: piece.first) - 1
        best = None
        while place >= 0 and reach[place] >= position:
            if pieces[place].last >= position:
                best = pieces[place]
            place -= 1
        if best is None:
            return chain[::-1]
        chain.append(best)
        position = best.first - 1


def superfluous(pieces: Iterable[Piece]) -> list[Piece]:
    """Those whose events are all in one of the others."""
    found = []
    last = 0
    for piece in sorted(pieces, key=lambda piece: (piece.first, -piece.last, piece.name)):
        if piece.last <= last:
            found.append(piece)
        last = max(last, piece.last)
    return found


def exact_time(commit_ts: int) -> str:
    """A moment for people, to the microsecond, as `--at` takes it."""
    return datetime.fromtimestamp(commit_ts / 1e6, UTC).isoformat(timespec="microseconds").replace("+00:00", "Z")
