"""The type of the ltree extension: a path of labels, such as Top.Science.Astronomy.

A value is the text of its labels, separated by `SEPARATOR`. That sorts before every character of a label, so values
compare like strings.
"""

from __future__ import annotations

import re
from collections.abc import Callable

from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.types.characters import decode_utf8
from frontend.types.interface import TypeBehavior

SEPARATOR = "\x01"
LABELS_MAX = 65535
LABEL_LENGTH_MAX = 1000

_LONGEST_PATH = re.compile(r"(?:[\w-]+\.)*[\w-]*")
_BINARY_VERSION = b"\x01"


def labels_of(value: str) -> list[str]:
    """Return the labels of a value. The empty path has none."""
    return value.split(SEPARATOR) if value else []


def path_of(labels: list[str]) -> str:
    """Return the value with these labels. Raise 54000 if there are too many."""
    if len(labels) > LABELS_MAX:
        message = f"number of ltree labels ({len(labels)}) exceeds the maximum allowed ({LABELS_MAX})"
        raise SqlError("54000", message)
    return SEPARATOR.join(labels)


def parse(text: str) -> str:
    """Return the value for the text form. Raise 42601 for a syntax error, and 42622 for a label that is too long."""
    match = _LONGEST_PATH.match(text)
    assert match is not None
    if match.end() < len(text):
        raise SqlError("42601", f"ltree syntax error at character {match.end() + 1}")
    if text.endswith("."):
        raise SqlError("42601", "ltree syntax error", detail="Unexpected end of input.")
    labels = text.split(".") if text else []
    if any(len(label) > LABEL_LENGTH_MAX for label in labels):
        raise SqlError("42622", "label string is too long")
    return path_of(labels)


def text_of(value: str, context: Context | None = None) -> str:
    """Return the text form of a value."""
    return value.replace(SEPARATOR, ".")


def behavior(read: Callable[[str], str]) -> TypeBehavior:
    """Return the behavior of a type of the extension, given its input function. The binary form is versioned text."""

    def receive(data: bytes, typmod: int, context: Context) -> str:
        if data[:1] != _BINARY_VERSION:
            raise SqlError("22P03", "unsupported ltree version number")
        return read(decode_utf8(data[1:]))

    return TypeBehavior(
        lambda text, typmod, context: read(text),
        text_of,
        receive,
        lambda value, context: _BINARY_VERSION + text_of(value).encode(),
    )


BEHAVIOR = behavior(parse)
