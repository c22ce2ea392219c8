"""Finds the failed assertions of the production code, wherever that code has sent the exception.

A node wraps an AssertionError in NodeFatal, and some runs expect nodes to stop. A task's exception may be retrieved and
dropped, or die with its process. None of that may hide a violated invariant, so `SimulatedLoop` ends the run with
`FailedAssertion` right after the callback in which it happened.
"""

from __future__ import annotations

import traceback
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


class FailedAssertion(Exception):
    """An `assert` outside the tests has failed. The message says where, and `__cause__` is the AssertionError."""


def failed_assertion(error: BaseException | None) -> FailedAssertion | None:
    """Describe the assertion of the production code that has led to `error`, or return None if there is none."""
    seen: set[int] = set()
    while error is not None and id(error) not in seen:
        seen.add(id(error))

        # The checkers and the loop raise AssertionError too, so the innermost frame decides.
        if isinstance(error, AssertionError) and error.__traceback__ is not None:
            frame = traceback.extract_tb(error.__traceback__)[-1]
            path = Path(frame.filename).resolve()
            if not path.is_relative_to(ROOT / "tests"):
                place = path.relative_to(ROOT) if path.is_relative_to(ROOT) else path
                failure = FailedAssertion(f"{place}:{frame.lineno} in {frame.name}: {str(error) or frame.line}")
                failure.__cause__ = error
                return failure
        error = error.__cause__ or error.__context__
    return None
