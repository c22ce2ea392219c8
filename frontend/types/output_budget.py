"""The byte budget of the output functions of types that contain other values.

Quotes and backslashes double at each level of arrays, records and ranges, so a few stored kilobytes can print as
terabytes. Each such type therefore prints its members through `member_output`, which stops before the text gets too
large. In a session that is `check_value_size`. With a `BudgetContext` it is the context's own limit.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, cast

from frontend.evaluation.context import Context, StreamContext
from frontend.evaluation.large_values import ELEMENT_BYTES, VALUE_BYTES_MAX, check_value_size
from frontend.types.interface import Output
from storage.catalog.catalog import Catalog


class OverBudget(Exception):
    """A value needs more bytes than its `BudgetContext` has."""


class BudgetContext(StreamContext):
    """The context for printing one value within `bytes_max`.

    Attributes:
        used_bytes: What the members that have been printed will take at least in the whole text.
        depth: The number of enclosing values that quote the member that is being printed.
    """

    def __init__(self, catalog: Catalog, bytes_max: int) -> None:
        super().__init__(catalog)
        self._bytes_max = bytes_max
        self.used_bytes = self.depth = 0

    def spend(self, size_bytes: int) -> None:
        """Count bytes, or raise OverBudget."""
        self.used_bytes += size_bytes
        if self.used_bytes > self._bytes_max:
            raise OverBudget


def member_output(output: Output, context: Context, *, is_quoted: bool = True) -> Callable[[Any], str]:
    """Return the function that prints each member of one value, and counts its text against the budget.

    That function raises OverBudget with a `BudgetContext`, and otherwise like `check_value_size`.

    Args:
        is_quoted: The value doubles or escapes the quotes and backslashes in the text of its members.
    """
    total_bytes = 0

    def in_session(member: Any) -> str:
        nonlocal total_bytes
        text = output(member, context)
        total_bytes += len(text)
        if total_bytes > VALUE_BYTES_MAX:
            check_value_size(total_bytes)
        return text

    def within_budget(member: Any) -> str:
        budget = cast("BudgetContext", context)
        used_bytes = budget.used_bytes
        budget.depth += is_quoted
        text = output(member, context)

        # Counting the quotes as all enclosing values will print them stops a deep value at its innermost members.
        quote_count = text.count('"') + text.count("\\")
        size_bytes = len(text) - quote_count + (quote_count << budget.depth)
        budget.depth -= is_quoted
        budget.used_bytes = max(budget.used_bytes, used_bytes + size_bytes)  # the text includes its own members
        budget.spend(ELEMENT_BYTES)  # the binary format has a header for each member
        return text

    if isinstance(context, BudgetContext):
        return within_budget
    if isinstance(context, StreamContext):  # the row has passed `RowLimit`
        return lambda member: output(member, context)
    return in_session
