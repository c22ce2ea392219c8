"""PostgreSQL's keywords; and names, whose quotes depend on them, and literals as SQL text has them."""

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
"""Keyword → category, in alphabetical order: R reserved, T may name a type or function, U unreserved, C may name a column but
no function or type; and the keywords that may be a column label without AS."""


def quote_identifier(name: str) -> str:
    """A name as it must be written: quoted if it is not plain lower case or is any but an unreserved keyword."""
    if PLAIN_IDENTIFIER.match(name) and KEYWORDS.get(name, "U") == "U":
        return name
    escaped = name.replace('"', '""')
    return f'"{escaped}"'


def quote_literal(text: str) -> str:
    """A string literal; with backslashes as E'' so that it reads the same under every setting."""
    escaped = text.replace("'", "''")
    if "\\" in escaped:
        doubled = escaped.replace("\\", "\\\\")
        return f"E'{doubled}'"
    return f"'{escaped}'"
