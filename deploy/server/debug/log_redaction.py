"""Redacts user data from a node's log: statement text, quoted values and exception messages.

    … INFO frontend.session.protocol.statement_timer: … statement: SELECT … 'Mona'   ──▶   … statement: (61 characters)
    Traceback … File "….py" … KeyError: 'Mona'                    ──▶   … KeyError: (6 characters)

Only recognized content is kept: the first line of each record, traceback frames in Python files, and Python's fatal
error output. Everything else is replaced by its length, so unanticipated text is dropped rather than leaked.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Any

import msgspec

_STATEMENT = re.compile(r"(  statement: |, statement )(.*)", re.DOTALL)
"""Client-supplied text comes last in a log record (`frontend.session.protocol.statement_timer`,
`frontend.access.audit`).
"""
_VALUES = re.compile(r"""(?<!\w)'([^'/][^']*)'(?!\w)|"([^"]*'[^"]*)"|\b([0-9a-f]{24,})\b""")
"""Matches Python string reprs and hex storage keys, but not double-quoted names or paths starting with a slash."""
_LEVELS = frozenset({"DEBUG", "INFO", "WARNING", "ERROR", "CRITICAL"})
_LOGGER_PREFIXES = ("boreal", "deploy.", "frontend.", "journal.", "storage.", "asyncio", "aiohttp.", "__main__")
_TRACEBACK = "Traceback (most recent call last):"
_BETWEEN = (
    _TRACEBACK,
    "During handling of the above exception, another exception occurred:",
    "The above exception was the direct cause of the following exception:",
)
_FATAL_ERROR_PREFIXES = ("Fatal Python error: ", "Current thread 0x", "Thread 0x", "Extension modules: ")


def redact(lines: Iterable[str]) -> Iterator[str]:
    """Yield the lines of a text or JSON log with user data redacted."""
    is_source = is_exception = (
        False  # whether the next line is Python source; whether a line with the exception type is expected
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
        elif line in _BETWEEN or line.startswith(_FATAL_ERROR_PREFIXES) or not line.strip(" ^~"):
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
    """Return the prefix of a log record before its message, or "" if the line does not start a record.

    The prefix is the time, level and logger name. In the systemd journal, which stores time and level separately, it is
    only the logger name.
    """
    words = line.split(" ", 4)
    if len(words) == 5 and words[2] in _LEVELS and words[3].endswith(":"):
        return " ".join(words[:4]) + " "
    name, colon, _ = line.partition(": ")
    return name + colon if colon and name.startswith(_LOGGER_PREFIXES) and " " not in name else ""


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
        kept["exception"] = "\n".join(redact(str(found["exception"]).splitlines()))
    return msgspec.json.encode(kept).decode()
