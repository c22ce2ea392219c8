"""A per-column cache of Decimal objects, keyed by the text that is stored in rows.

Constructing a Decimal from text costs ten times as much as a cache lookup. Quantities, rates and many prices have few
distinct values, and the planner knows which columns are like that (`logical.Scan.repeated`).
"""

from __future__ import annotations

from decimal import Decimal
from functools import lru_cache

VALUES_MAX = 500
"""Maximum number of cached values per column. Further values are parsed every time."""
COLUMNS_MAX = 200


class StoredNumbers(dict[str | None, Decimal | None]):
    """Maps stored text to a Decimal, parsing and caching missing values on demand."""

    __slots__ = ()

    def __missing__(self, text: str) -> Decimal:
        value = Decimal(text)
        if len(self) < VALUES_MAX:
            self[text] = value
        return value


@lru_cache(COLUMNS_MAX)
def stored_numbers(storage: int, attribute: int) -> StoredNumbers:
    """Return the Decimal cache of a table's column."""
    return StoredNumbers({None: None})
