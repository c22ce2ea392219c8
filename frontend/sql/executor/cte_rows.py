"""The cached rows of a WITH query, which any number of scans can read independently.

As in PostgreSQL, the query runs once, and only as far as a scan reads. A LIMIT therefore ends an infinite recursion,
and rows that are never fetched are not locked. Rows are kept for the other scans, and spill to disk beyond `work_mem`.

An error does not always end the statement: it may arise in a row that was computed ahead and is never requested
(`Function.defer_errors`). The query then has no end, and every scan that reads past its cached rows gets that error.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from copy import copy
from itertools import islice
from typing import Any

from frontend.errors import SqlError
from frontend.sql.executor.spilling import SpilledRows, count_of, spill_rows
from frontend.sql.executor.state import ExecutionState
from storage.waiting import require_stack

_BATCH_ROWS = 512


class CteRows:
    """The rows of one evaluation of a WITH query, computed on demand and cached for all scans of it.

    Args:
        function: The query's generated function, which takes the state and `arguments`.
        account: The id under which the execution state tracks the memory of the cached rows.
        arguments: Values of the outer columns that the query references.
    """

    __slots__ = ("_account", "_arguments", "_error", "_function", "_rows", "_source")

    def __init__(self, function: Callable[..., Any], account: int, *arguments: Any) -> None:
        self._function: Callable[..., Any] | None = function  # None once the rows are complete
        self._account = account
        self._arguments = arguments
        self._source: Iterator[Any] | None = None
        self._rows: list[Any] = []
        self._error: SqlError | None = None

    def all(self, state: ExecutionState) -> list[Any]:
        """Return all rows of the WITH query, running it on the first call.

        Call `complete` first, unless the plan is small and was compiled to ordinary functions instead of generators.
        """
        if self._function is not None:
            require_stack()
            self._rows, self._function = self._function(state, *self._arguments), None
        return self._rows

    def complete(self, state: ExecutionState) -> Iterator[Any]:
        """Run the WITH query to completion and cache its rows, without passing them to the caller.

        Yields empty batches, so that other sessions can run, and the query's requests to the session, such as a sleep.
        """
        while self._function is not None:
            batch = yield from self._advance(state)
            yield [] if type(batch) is list else batch

    def batches(self, state: ExecutionState) -> Iterator[Any]:
        """Yield all rows of the WITH query in lists, computing those that are not cached yet.

        An item that is not a list is a request to the session, such as a sleep, which the caller must pass on.
        """
        place = 0
        while True:
            rows = self._rows
            end = count_of(rows)
            if place < end and self._function is None and not place:  # The usual case for later scans.
                walker = iter(rows)
                while batch := list(islice(walker, _BATCH_ROWS)):
                    yield batch
                return
            if place < end:
                end = min(end, place + _BATCH_ROWS)
                yield [*rows.between(place, end)] if type(rows) is SpilledRows else rows[place:end]
                place = end
            elif self._function is None:
                return
            else:
                made = yield from self._advance(state)
                if type(made) is list:
                    place += len(made)
                yield made

    def _advance(self, state: ExecutionState) -> Any:
        """Cache and return the query's next batch, or return its next signal. Call with `yield from`."""
        assert self._function is not None
        require_stack()
        if self._error is not None:
            raise copy(self._error)
        if self._source is None:
            self._source = self._function(state, *self._arguments)
        try:
            batch = next(self._source, None)
        except SqlError as error:
            self._error = copy(error)  # without its traceback, which would be a reference cycle
            raise
        if batch is None:
            self._function = self._source = None
            return []
        if type(batch) is list and batch:
            self._rows += batch
            if state.needs_spill(self._account, len(self._rows), batch[-1]):
                self._rows = yield from spill_rows(state, self._rows)
        return batch
