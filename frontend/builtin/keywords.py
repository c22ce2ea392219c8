"""PostgreSQL's keywords, and the quoting of identifiers and string literals in SQL text."""

from __future__ import annotations

import json
import re
from importlib import resources

PLAIN_IDENTIFIER = re.compile(r"[a-z_][a-z0-9_]*\Z")


def _load() -> tuple[dict[str, str], frozenset[str]]:
    table = json.loads(resources.files("frontend.builtin").joinpath("keywords.json").read_text("utf-8"))
    categories = {word: category for word, category, _ in table["rows"]}
    return categories, frozenset(word for word, _, bare in table["rows"] if bare)


KEYWORDS, BARE_LABELS = _load()
"""The category of each keyword, in alphabetical order, and the keywords allowed as a column label without AS.

Categories: R is reserved; T may name a type or function; U is unreserved; C may name a column, but not a function or
type.
"""


def quote_identifier(name: str) -> str:
    """Quote `name` unless it is a plain lowercase identifier that is either not a keyword or an unreserved one."""
    if PLAIN_IDENTIFIER.match(name) and KEYWORDS.get(name, "U") == "U":
        return name
    escaped = name.replace('"', '""')
    return f'"{escaped}"'


def quote_string(text: str) -> str:
    """Return `text` as a standard string constant. Use it in all SQL that is sent to clients.

    An escape string would be unsafe there, because the conversion to SJIS turns a yen sign into a backslash.
    """
    escaped = text.replace("'", "''")
    return f"'{escaped}'"


def quote_literal(text: str) -> str:
    """Return `text` as a string literal, using E'' if it has backslashes so that no setting changes its meaning."""
    escaped = text.replace("'", "''")
    if "\\" in escaped:
        doubled = escaped.replace("\\", "\\\\")
        return f"E'{doubled}'"
    return f"'{escaped}'"
