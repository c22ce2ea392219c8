"""Finds the syntax and functions of PostgreSQL 17 and 18 in stored definitions, which release 0.2.0 lacks.

Definitions are stored as the deparser prints them, so each construct has one spelling. The text does not show the
types of arguments, so new casts and new overloads of older functions are not found.
"""

from __future__ import annotations

import re

from frontend.builtin.newer_functions import NEW_NAMES
from storage.catalog.objects import CatalogObject
from storage.catalog.references import definitions_of, written_text

NEWER_SYNTAX_FORMAT = 7

_IN_PREVIOUS_RELEASE = {
    "array_reverse", "array_sort", "casefold", "crc32", "to_bin", "to_oct", "uuid_extract_timestamp",
    "uuid_extract_version", "uuidv4", "uuidv7",
}  # fmt: skip
_FUNCTIONS = "|".join(sorted(NEW_NAMES - _IN_PREVIOUS_RELEASE))

_QUOTED = re.compile(r"'[^']*'|\"[^\"]*\"")
_NEWER = re.compile(
    r"(?<![\w.])(?i:json_(?:exists|value|query|table|scalar|serialize))\(|\bJSON\(| AT LOCAL\b| RETURNING WITH \("
    r"| RETURNING .*\b(?:old|new)\."
    rf"|(?<![\w.])(?:pg_catalog\.)?(?:(?:{_FUNCTIONS})\(|regexp_\w+\(.* => )"
    r"|\b(?:conenforced|conperiod|relallfrozen|range_empty_frac|range_(?:length|bounds)_histogram)\b"
)


def syntax_format(item: CatalogObject) -> int:
    """Return the oldest record format whose release understands all definitions of an object, or 0 for any."""
    texts = [_QUOTED.sub("", written_text(each.stored)) for each in definitions_of(item)]
    return NEWER_SYNTAX_FORMAT if any(map(_NEWER.search, texts)) else 0
