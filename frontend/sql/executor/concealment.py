"""Keeps the errors and notices of a security barrier view's query from roles that do not own the view.

No order of evaluation can keep every expression away from the rows that a view hides, least of all its own conditions.
So the whole query runs below one frame, `_concealing`, and no text that could quote a value passes that frame.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from traceback import walk_stack
from types import FrameType
from typing import TYPE_CHECKING, Any

from frontend.errors import Interrupted, SqlError

if TYPE_CHECKING:
    from frontend.evaluation.context import Context
    from storage.catalog.objects import View


_WITHOUT_VALUES = ("40", "53", "55P03", "57")
"""The SQLSTATEs whose own messages quote no values: conflicts, lack of resources, lock timeouts and interruptions."""


def concealed[Value](context: Context, views: tuple[View, ...], run: Callable[[], Value]) -> Value:
    """Return `run()`, which evaluates the queries of `views`. Its errors keep their SQLSTATE."""
    for view in views:
        # The caller of a SECURITY DEFINER function receives what is reported to that function's owner.
        if context.is_acting or not context.principal.owns(context.authority.objects.get(view.oid, view)):
            return _concealing(view.name, run)
    return run()


def concealed_batches(context: Context, views: tuple[View, ...], batches: Iterator[Any]) -> Iterator[Any]:
    """Yield the batches of a generated function, computing each through `concealed`."""
    while (batch := concealed(context, views, partial(next, batches, None))) is not None:
        yield batch


def _concealing[Value](view: str, run: Callable[[], Value]) -> Value:
    try:
        return run()
    except (SqlError, Interrupted) as failure:
        error = failure.error if isinstance(failure, Interrupted) else failure
        bare = SqlError(error.sqlstate, error.message)
        if error.is_from_raise or not error.sqlstate.startswith(_WITHOUT_VALUES):
            hint = "The message could show hidden rows, so only the owner of the view receives it."
            bare = SqlError(error.sqlstate, f'error in security barrier view "{view}"', hint=hint)
        bare.severity, bare.violating_key, bare.is_from_raise = error.severity, error.violating_key, error.is_from_raise
        raise (Interrupted(bare) if isinstance(failure, Interrupted) else bare) from None
    except (ArithmeticError, LookupError, ValueError) as failure:  # The client is sent the text of an internal error.
        raise RuntimeError(f'failure in security barrier view "{view}"') from failure


def is_concealed(frame: FrameType) -> bool:
    """Check whether `frame` runs for a view whose notices the client must not receive."""
    return any(each.f_code is _concealing.__code__ for each, _ in walk_stack(frame))
