"""The letters by which access lists name privileges."""

from __future__ import annotations

PRIVILEGES_BY_LETTER = {
    "r": "SELECT",
    "a": "INSERT",
    "w": "UPDATE",
    "d": "DELETE",
    "D": "TRUNCATE",
    "x": "REFERENCES",
    "t": "TRIGGER",
    "X": "EXECUTE",
    "U": "USAGE",
    "C": "CREATE",
    "c": "CONNECT",
    "T": "TEMPORARY",
    "H": "HISTORY",
    "s": "SET",
    "A": "ALTER SYSTEM",
}
