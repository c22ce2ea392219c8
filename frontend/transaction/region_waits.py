"""The time for which a session of a multi-region cluster waits because there are other regions."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from time import perf_counter

CAUSES = ("read_barrier", "commit_in_flight", "lock", "sequence", "transaction_id", "commit", "request")
"""See docs/concepts/regions.md. New causes go last, because saved statistics list them by position."""
READ_BARRIER, COMMIT_IN_FLIGHT, LOCK, SEQUENCE, TRANSACTION_ID, COMMIT, REQUEST = range(len(CAUSES))


class RegionWaits:
    """The waits of one session. Each list has the seconds for each of the `CAUSES`.

    Args:
        of_node: The totals of all sessions.
        input_number: Returns a number that changes whenever the client sends something.

    Attributes:
        unreported: The seconds that the statement statistics have not taken yet, by cause.
    """

    def __init__(self, of_node: list[float], input_number: Callable[[], int]) -> None:
        self._of_node = of_node
        self._input_number = input_number
        self._current = -1, [0.0] * len(CAUSES)
        self._ended_at = 0.0
        self.unreported: defaultdict[int, float] = defaultdict(float)

    @property
    def current(self) -> list[float]:
        """Return the waits since the client's last input, which include the earlier attempts of its statement."""
        if self._current[0] != (number := self._input_number()):
            self._current = number, [0.0] * len(CAUSES)
        return self._current[1]

    def timed[**Arguments](self, cause: int, done: Callable[Arguments, object]) -> Callable[Arguments, None]:
        """Begin a wait, and return the function that ends it and calls `done`. Overlapping waits count once."""
        began = perf_counter()

        def end(*arguments: Arguments.args, **options: Arguments.kwargs) -> None:
            since, self._ended_at = max(began, self._ended_at), perf_counter()
            for seconds in (self._of_node, self.current, self.unreported):
                seconds[cause] += self._ended_at - since
            done(*arguments, **options)

        return end


@contextmanager
def timed_as(cause: int, waits: RegionWaits | None) -> Iterator[None]:
    """Count the duration of a `with` block as a wait. `waits` is None in a cluster of one region."""
    if waits is None:
        yield
        return
    end = waits.timed(cause, lambda: None)
    try:
        yield
    finally:
        end()
