"""Safepoints: functions in which a long-running statement may be preempted, abandoned, or offloaded to a worker.

Each function is registered once, next to its definition: `PLANNING.add(plan)`. The watchdog and the worker pool
(`frontend.offload`) look for registered functions on the stack of a callback that runs too long.
"""

from __future__ import annotations

from collections.abc import Callable
from types import CodeType
from typing import Any

PLAN_FILE = "<plan "
"""The prefix of the file name (`co_filename`) of compiled plans."""

ROW_ENCODER_FILE = "<row encoder "
"""The prefix of the file name (`co_filename`) of generated row encoders."""


class FunctionSet(dict[int, CodeType]):
    """A set of functions, looked up by `id(frame.f_code)`.

    Lookup is by identity for speed: a deeply nested statement has ten thousand stack frames, and a set of code objects
    would compare their entire contents.
    """

    def add(self, *functions: Callable[..., Any]) -> None:
        """Register functions in this set."""
        for function in functions:
            self[id(function.__code__)] = function.__code__


INLINE_ENTRY_POINTS = FunctionSet()
"""Methods that run a statement inline, without a task.

Their `self.session` must be the statement's session, and their callers must catch `Offloaded`.
"""

INLINE_EXECUTORS = FunctionSet()
"""Functions that `INLINE_ENTRY_POINTS` call to execute the statement, in addition to compiled plans and row encoders.

No other function that the entry points call can be offloaded.
"""


STATEMENT_METHODS = FunctionSet()
"""Methods whose `self` has the method `context_line(error)`, which returns a line of CONTEXT or None."""

OPTIONAL = FunctionSet()
"""Functions whose work is optional: they catch `ValueTooLarge` from everything they call, and skip the work."""

WITH_FALLBACK = FunctionSet()
"""Functions whose callers catch `ValueTooLarge` and use a worker instead. A routine is never abandoned for them."""

PLANNING = FunctionSet()
"""Functions that parse statements or parameters, or build plans. Those that read the catalog take a `context`."""

SUSPENDABLE = FunctionSet()
"""Functions that may be suspended while other sessions run.

They either build plans that are revalidated before use, or change only their own transaction or change stream.
One whose module is not preemptible is suspended only within the preemptible code that it calls.
"""

ROUTINE_STEPS = FunctionSet()
"""Methods that compile or run a routine or one of its statements. Their `self.tasks` is the session's task runner.

Routines are not offloaded, so the preemptible code that these methods call may be suspended whatever has called them.
"""

SHARED_CACHE_BUILDERS = FunctionSet()
"""Functions that fill caches shared by all sessions of the node.

They are preempted and resumed in the node instead of being offloaded: a result built in a forked worker is lost when
the worker exits, so every statement that needs it would rebuild it.
"""

STATEMENT_PLANNERS = FunctionSet()
"""Functions that bind or plan a statement. Their variable `bound` or `binding`, once set, has its `relations`.

They count as `SHARED_CACHE_BUILDERS` if there are many relations, as in a table with hundreds of partitions.
"""
