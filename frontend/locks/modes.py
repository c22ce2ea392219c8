"""PostgreSQL's table-level lock modes, and which of them conflict.

In the lock table, a mode is the strength of a lock on a relation's OID (`frontend.locks.table`). ROW EXCLUSIVE
and ACCESS EXCLUSIVE have the numbers of the weakest and the strongest row lock, so that they can use the same code.
"""

from __future__ import annotations

ROW_EXCLUSIVE, ACCESS_EXCLUSIVE = 1, 4
ACCESS_SHARE, ROW_SHARE, SHARE_UPDATE_EXCLUSIVE, SHARE, DDL_SHARE, SHARE_ROW_EXCLUSIVE, EXCLUSIVE = range(5, 12)
"""DDL_SHARE is the SHARE mode of DDL. It also conflicts with SHARE, because the table's definition is one record."""

_TABLE = (
    (ACCESS_SHARE,           "access share",           "........X"),
    (ROW_SHARE,              "row share",              ".......XX"),
    (ROW_EXCLUSIVE,          "row exclusive",          "....XXXXX"),
    (SHARE_UPDATE_EXCLUSIVE, "share update exclusive", "...XXXXXX"),
    (SHARE,                  "share",                  "..XX.XXXX"),
    (DDL_SHARE,              "share",                  "..XXXXXXX"),
    (SHARE_ROW_EXCLUSIVE,    "share row exclusive",    "..XXXXXXX"),
    (EXCLUSIVE,              "exclusive",              ".XXXXXXXX"),
    (ACCESS_EXCLUSIVE,       "access exclusive",       "XXXXXXXXX"),
)  # fmt: skip

_ORDER = [mode for mode, _, _ in _TABLE]

CONFLICTS = {
    mode: frozenset([other for other, mark in zip(_ORDER, marks, strict=True) if mark == "X"])
    for mode, _, marks in _TABLE
}
CONFLICTS[0] = CONFLICTS[ACCESS_SHARE]  # `locks.LOOK`
BLOCKS_WRITERS = CONFLICTS[ROW_EXCLUSIVE]
BLOCKS_ALL_DDL = CONFLICTS[SHARE_UPDATE_EXCLUSIVE]

MODE_OF_KEYWORDS = {keywords: mode for mode, keywords, _ in _TABLE if mode != DDL_SHARE}
PG_LOCKS_NAMES = {mode: keywords.title().replace(" ", "") + "Lock" for mode, keywords, _ in _TABLE}


def strongest(*modes: int) -> int:
    """Return the last of these modes in PostgreSQL's order."""
    return max(modes, key=_ORDER.index)
