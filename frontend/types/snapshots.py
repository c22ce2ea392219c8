"""The types pg_snapshot and txid_snapshot. A value is its canonical text, "xmin:xmax:xip,xip,…"."""

from __future__ import annotations

import re
import struct
from collections.abc import Iterable, Sequence
from itertools import pairwise

from frontend.errors import SqlError
from frontend.types.interface import check_length, invalid_syntax, simple_behavior

_NUMBER = r"[ \t\n\v\f\r]*+\+?[0-9]{1,100}+"
_TEXT = re.compile(rf"{_NUMBER}:{_NUMBER}:(?>{_NUMBER}(?:,|\Z))*+")
_HEADER = struct.Struct(">iQQ")
_ID_MAX = 2**64 - 1


def make_snapshot(xmin: int, xmax: int, open_ids: Iterable[int]) -> str:
    """Return the value with these bounds and IDs of open transactions."""
    return f"{xmin}:{xmax}:{','.join(map(str, sorted(set(open_ids))))}"


def snapshot_ids(value: str) -> list[int]:
    """Return [xmin, xmax, the IDs of the open transactions…] of a value."""
    return [min(int(number), _ID_MAX) for number in value.replace(":", ",").split(",") if number]


def _checked(ids: Sequence[int]) -> str | None:
    xmin, xmax, *open_ids = ids
    if not (xmin & 0xFFFFFFFF and xmax & 0xFFFFFFFF) or xmax in open_ids:
        return None
    return make_snapshot(xmin, xmax, open_ids) if all(a <= b for a, b in pairwise([xmin, *open_ids, xmax])) else None


def _input(text: str) -> str:
    if _TEXT.fullmatch(text) is None or (value := _checked(snapshot_ids(text))) is None:
        raise invalid_syntax("pg_snapshot", text)
    return value


def _receive(data: bytes) -> str:
    count = _HEADER.unpack(check_length(data[: _HEADER.size], _HEADER.size))[0]
    value = None
    if count >= 0:
        value = _checked(struct.unpack_from(f">{count + 2}Q", check_length(data, _HEADER.size + 8 * count), 4))
    if value is None:
        raise SqlError("22P03", "invalid external pg_snapshot data")
    return value


def _send(value: str) -> bytes:
    ids = snapshot_ids(value)
    return struct.pack(f">i{len(ids)}Q", len(ids) - 2, *ids)


BEHAVIOR = simple_behavior(_input, str, _receive, _send)
