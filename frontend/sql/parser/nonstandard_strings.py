r"""standard_conforming_strings = off, under which a backslash begins an escape in an ordinary string constant.

The parser, the plan cache and the catalog know only standard strings, so an SQL text means the same in every session.
A session with the setting off converts what its client sends, and the definitions that it shows:

    to_standard      'it\'s a\\b'  ──▶  'it''s a\b'      padded with spaces, so that error positions stay the same
    as_shown         'a\b'         ──▶  'a\\b'

The bodies of routines and their dynamic SQL are not converted (`require_standard`).
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

from frontend.errors import SqlError, unsupported
from frontend.sql.parser.lexer import CONTINUATION, comment_end, error_at, unescape

if TYPE_CHECKING:
    from frontend.evaluation.context import Context

CHARACTERS_MAX = 1 << 20
MARKS_MAX = 50_000
"""Limits on a text's length, and on its number of `_MARKS`. The conversion cannot be preempted."""
WARNINGS_MAX = 100

_MARKS = ("'", '"', "\\", "$", "--", "/*", "*/")
_WORD = r"A-Za-z0-9_\x80-\U0010ffff"
_NEXT = re.compile(
    rf"""--[^\n\r]*|"[^"]*"?|(?P<comment>/\*)|(?P<opening>'|(?<![{_WORD}$])(?:[bBeExX]|[uU]&)')"""
    rf"""|(?<![{_WORD}$])(?P<tag>\$(?![0-9])[{_WORD}]*+\$)"""
)
_WITH_ESCAPES = re.compile(r"'((?>(?:[^'\\]+|''|\\.)*))'", re.DOTALL)
_BITS = re.compile(r"'([^']*+)'")
_ESCAPE = re.compile(r"\\.", re.DOTALL)
_STANDARD = re.compile(r"""\bE'(?:[^'\\]|''|\\.)*'|"[^"]*+"|('[^']*+')""", re.DOTALL)
_HINTS = {
    "\\'": "Use '' to write quotes in strings, or use the escape string syntax (E'...').",
    "\\\\": r"Use the escape string syntax for backslashes, e.g., E'\\'.",
    "escape": r"Use the escape string syntax for escapes, e.g., E'\r\n'.",
}


def is_standard(context: Context) -> bool:
    """Check whether standard_conforming_strings is on."""
    return context.get_setting("standard_conforming_strings") != "off"


def to_standard(text: str, warn: Callable[[SqlError], None] | None, *, may_escape_quotes: bool) -> str:
    """Return a text of the same length that means with standard strings what `text` means without them.

    Args:
        warn: Receives the warnings of escape_string_warning.
        may_escape_quotes: If false, a backslash before a quote raises 22P06.
    """
    pieces, done, warned = list[str](), 0, set[int]()
    for start, is_ordinary, part in _parts_with_escapes(text):
        escapes = _ESCAPE.findall(part[1])
        if not may_escape_quotes and "\\'" in escapes:
            hint = "Use '' to write quotes in strings. \\' is insecure in client-only encodings."
            raise SqlError("22P06", "unsafe use of \\' in a string literal", hint=hint, position=start + 1)
        if is_ordinary and warn is not None and start not in warned and len(warned) < WARNINGS_MAX:
            warned.add(start)
            kind = escapes[0] if escapes[0] in _HINTS else "escape"
            message = f"nonstandard use of {kind} in a string literal"
            warn(SqlError("22P06", message, hint=_HINTS[kind], position=start + 1, severity="WARNING"))
        if is_ordinary:
            body = unescape(part[1], part.start() - 1).replace("'", "''")
            pieces += text[done : part.start()], f"'{body}'".ljust(len(part[0]))
            done = part.end()
    return "".join([*pieces, text[done:]])


def require_standard(context: Context, text: str) -> None:
    """Raise 0A000 if the setting is off, and changes the meaning of a routine's body or dynamic SQL."""
    if _may_differ(text) and not is_standard(context) and any(each for _, each, _ in _parts_with_escapes(text)):
        raise unsupported(
            "a backslash in an ordinary string constant of a routine with standard_conforming_strings off",
            hint="Use the escape string syntax (E'...'), or turn standard_conforming_strings on.",
        )


def as_shown(context: Context, text: str) -> str:
    """Return deparsed SQL with its string constants as the session would have to write them."""
    if "\\" not in text or is_standard(context):
        return text
    return _STANDARD.sub(lambda found: found[0].replace("\\", "\\\\") if found[1] else found[0], text)


def _may_differ(text: str) -> bool:
    return "\\" in text or "&'" in text


def _parts_with_escapes(text: str) -> Iterator[tuple[int, bool, re.Match[str]]]:
    """Yield (the constant's offset, whether it lacks the prefix E, the part) for each quoted part with an escape.

    A constant has several parts if it is continued on further lines.
    """
    if not _may_differ(text):
        return
    if len(text) > CHARACTERS_MAX or sum(map(text.count, _MARKS)) > MARKS_MAX:
        hint = "Turn the setting on, or send large values as parameters."
        raise SqlError("54000", "statement is too long for standard_conforming_strings off", hint=hint)
    offset = 0
    while found := _NEXT.search(text, offset):
        offset = found.end()
        if found["comment"]:
            offset = comment_end(text, found.start()) or len(text)
        elif tag := found["tag"]:
            offset = len(text) if (end := text.find(tag, offset)) < 0 else end + len(tag)
        elif found["opening"]:
            start, prefix = found.start("opening"), found["opening"][:-1].lower()
            for part in _parts(text, start, prefix):
                offset = part.end()
                if prefix in ("", "e") and "\\" in part[1]:
                    yield start, not prefix, part


def _parts(text: str, start: int, prefix: str) -> Iterator[re.Match[str]]:
    if prefix == "u&":
        detail = "String constants with Unicode escapes cannot be used when standard_conforming_strings is off."
        raise SqlError("0A000", "unsafe use of string constant with Unicode escapes", detail=detail, position=start + 1)
    pattern, offset = _WITH_ESCAPES if prefix in ("", "e") else _BITS, start + len(prefix)
    while part := pattern.match(text, offset):
        yield part
        gap = CONTINUATION.match(text, part.end())
        if gap is None or not text.startswith("'", offset := gap.end()):
            return
    raise error_at("unterminated quoted string", text[start:], start)
