"""The one-character privilege codes used in ACLs, and their SQL names."""

from __future__ import annotations

PRIVILEGES_BY_CODE = {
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
    "m": "MAINTAIN",
    "H": "HISTORY",
    "s": "SET",
    "A": "ALTER SYSTEM",
}
