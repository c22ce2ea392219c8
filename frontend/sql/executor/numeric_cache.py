"""Numerics by the text that rows have of them.

Making a Decimal of a text costs ten times as much as finding one that has been made. Quantities, rates and many prices have few different values; which
columns do is known to the planner (`logical.Scan.repeated`).
"""

from __future__ import annotations

from decimal import Decimal

VALUES_MAX = 500
"""Of one column; further ones are made each time."""
COLUMNS_MAX = 200


class StoredNumbers(dict[str | None, Decimal | None]):
    """See the module's text. Asked for what it does not have, it makes it."""

    __slots__ = ()

    def __missing__(self, text: str) -> Decimal:
        value = Decimal(text)
        if len(self) < VALUES_MAX:
            self[text] = value
        return value


_known: dict[tuple[int, int], StoredNumbers] = {}


def stored_numbers(storage: int, attribute: int) -> StoredNumbers:
    """Those of a table's column."""
    numbers = _known.get((storage, attribute))
    if numbers is None:
        if len(_known) >= COLUMNS_MAX:
            _known.clear()
        numbers = _known[storage, attribute] = StoredNumbers({None: None})
    return numbers
