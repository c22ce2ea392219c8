"""The stacks that all sessions share do not depend on the work that caused their creation."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

from storage import waiting


def _frames_left() -> int:
    try:
        return _frames_left() + 1
    except RecursionError:
        return 0


def test_a_stack_does_not_inherit_the_depth_of_the_work_that_starts_it() -> None:
    """A deeply recursive routine starts a stack when it cancels or wakes another session."""
    found: list[int] = []

    def measure(depth: int) -> None:
        if depth:
            measure(depth - 1)
        else:
            waiting.start(_frames_left, lambda count, _: found.append(count))

    with ThreadPoolExecutor(1) as thread:  # A new thread has no idle stacks.
        thread.submit(measure, 0).result()
        thread.submit(waiting.start, lambda: measure(500), lambda *_: None).result()
    first, nested = found
    assert nested == first > 0
