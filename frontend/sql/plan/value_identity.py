"""Identity of SQL values, for comparing constants and for the keys of plan caches.

Python's `==` is too coarse for both: it equates 1.0 with 1.00, 0.0 with -0.0 and 1 with True, which give different
results in SQL, and it does not equate NaN with itself.
"""

from __future__ import annotations

from collections.abc import Hashable
from decimal import Decimal
from typing import Any

from storage.encoding.arrays import ShiftedArray


def identity(value: Any) -> Hashable:
    """Return a hashable key that two values share only if no SQL expression can tell them apart."""
    kind: Any = type(value)
    if kind is Decimal or kind is float:
        return kind, str(value)
    if isinstance(value, list | tuple):
        return value.lower_bounds if type(value) is ShiftedArray else kind, tuple([identity(item) for item in value])
    return kind, value
