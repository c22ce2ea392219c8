"""Finds the syntax of PostgreSQL 17 and 18 in stored definitions, which release 0.2.0 cannot parse or bind.

Definitions are stored as the deparser prints them, so each construct has one spelling.
"""

from __future__ import annotations

import re

from storage.catalog.objects import CatalogObject
from storage.catalog.references import definitions_of, written_text

NEWER_SYNTAX_FORMAT = 7

_QUOTED = re.compile(r"'[^']*'|\"[^\"]*\"")
_NEWER = re.compile(
    r"(?<![\w.])(?i:json_(?:exists|value|query|table|scalar|serialize))\(|\bJSON\(| AT LOCAL\b| RETURNING WITH \("
    r"| RETURNING .*\b(?:old|new)\."
)


def syntax_format(item: CatalogObject) -> int:
    """Return the oldest record format whose release understands all definitions of an object, or 0 for any."""
    texts = [_QUOTED.sub("", written_text(each.stored)) for each in definitions_of(item)]
    return NEWER_SYNTAX_FORMAT if any(map(_NEWER.search, texts)) else 0
