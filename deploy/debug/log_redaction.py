"""A node's log without what belongs to its users: the text of statements, values in quotes, and what exceptions say beside their kind.

    … INFO frontend.session.protocol.statement_timer: … duration: 812.100 ms  statement: SELECT … 'Mona'      ──▶   … statement: (61 characters)
    Traceback … File "….py" … KeyError: 'Mona'                                             ──▶   … KeyError: (6 characters)

What is kept is what is known: the first line of each record, tracebacks through files of Python, and what Python writes when it dies. Whatever else there is
becomes its length. So a text that nobody has thought of is left out, and not passed on.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Any

import msgspec

_STATEMENT = re.compile(r"(  statement: |, statement )(.*)", re.DOTALL)
"""Texts of clients come last in a record (`frontend.session.protocol.statement_timer`, `frontend.access.audit`)."""
_VALUES = re.compile(r"""(?<!\w)'([^'/][^']*)'(?!\w)|"([^"]*'[^"]*)"|\b([0-9a-f]{24,})\b""")
"""As Python shows them, and stored keys. Names are in double quotes, and paths begin with a slash."""
_LEVELS = frozenset({"DEBUG", "INFO", "WARNING", "ERROR", "CRITICAL"})
_ROOMS = ("boreal", "deploy.", "frontend.", "journal.", "storage.", "asyncio", "aiohttp.", "__main__")
_TRACEBACK = "Traceback (most recent call last):"
_BETWEEN = (
    _TRACEBACK,
    "During handling of the above exception, another exception occurred:",
    "The above exception was the direct cause of the following exception:",
)
_DYING = ("Fatal Python error: ", "Current thread 0x", "Thread 0x", "Extension modules: ")


def without_users(lines: Iterable[str]) -> Iterator[str]:
    """The lines of a log, of either format, without what is the users'."""
    is_source = is_exception = (
        False  # whether the next line is one of a file of Python; whether one comes that begins with the exception's kind
    )
    for line in lines:
        if line.startswith("{") and (record := _json(line)) is not None:
            yield record
        elif head := _head(line):
            yield head + _message(line[len(head) :])
        elif line.startswith('  File "'):
            is_source, is_exception = line.partition('"')[2].partition('"')[0].endswith(".py"), True
            yield line
            continue
        elif is_source and line.startswith("    "):
            yield line
        elif line in _BETWEEN or line.startswith(_DYING) or not line.strip(" ^~"):
            yield line
            continue
        elif is_exception and not line.startswith(" "):
            kind, colon, rest = line.partition(": ")
            yield kind + colon + _length(rest) if colon or line.isidentifier() else _length(line)
            is_exception = False
        else:
            yield _length(line)
        is_source = False


def _head(line: str) -> str:
    """What a record begins with, up to its message: time, level and logger; in the journal, which has the others itself, the logger."""
    words = line.split(" ", 4)
    if len(words) == 5 and words[2] in _LEVELS and words[3].endswith(":"):
        return " ".join(words[:4]) + " "
    name, colon, _ = line.partition(": ")
    return name + colon if colon and name.startswith(_ROOMS) and " " not in name else ""


def _message(text: str) -> str:
    found = _STATEMENT.search(text)
    end = ""
    if found:
        text, end = text[: found.start()], found[1] + _length(found[2])
    return _VALUES.sub(lambda value: _length(value[0]), text) + end


def _length(text: str) -> str:
    return f"({len(text)} characters)" if text else ""


def _json(line: str) -> str | None:
    try:
        found: dict[str, Any] = msgspec.json.decode(line, type=dict[str, Any])
    except msgspec.MsgspecError:
        return None
    kept: dict[str, str] = {name: str(found[name]) for name in ("time", "level", "logger") if name in found}
    kept["message"] = _message(str(found.get("message", "")))
    if "exception" in found:
        kept["exception"] = "\n".join(without_users(str(found["exception"]).splitlines()))
    return msgspec.json.encode(kept).decode()
