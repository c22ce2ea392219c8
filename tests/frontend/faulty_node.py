"""Run a node on which functions with these names inject faults, whatever their bodies.

- `forge` returns its first argument, whatever its result type.
- `interrupt(true)` cancels the statement at the next place where the watchdog could, and where that has not been tried.
  `interrupt(false)` ends that, and returns whether there was no such place.
- `offload(pid)` does the same with a forked worker, for the statements of another session. `offload(0)` ends that.
- `fail(pid)` makes a statement of another session fail wherever it can be preempted or offloaded. `fail(0)` ends that.
"""

from __future__ import annotations

import runpy
import sys
from collections.abc import Callable
from functools import partial
from itertools import islice
from threading import get_ident, main_thread
from traceback import walk_stack
from types import FrameType
from typing import Any
from unittest.mock import patch

from frontend.errors import Interrupted, SqlError
from frontend.offload.interruptible import offloadable_session
from frontend.offload.watchdog import task_to_preempt
from frontend.sql.routines.bodies import compile_routine

_STATELESS = (
    "frontend.sql.binder", "frontend.sql.parser", "frontend.sql.plan", "frontend.sql.compiler.codegen",
    "frontend.sql.compiler.expressions", "frontend.builtin", "frontend.types", "storage",
)  # fmt: skip
"""Modules that change nothing in a session. They have most of the places, and are left out to save time."""
_tried: set[object] = set()


_TOOL, _EVENTS = sys.monitoring.PROFILER_ID, sys.monitoring.events
_PLACES = _EVENTS.PY_START, _EVENTS.PY_RESUME, _EVENTS.C_RETURN
"""Python runs signal handlers at these events, and at the end of a loop's body."""


def _watch(fault: Callable[[FrameType, object], None] | None) -> None:
    """Call `fault` at each place of the main thread that has not been tried, or stop that if it is None."""

    def at_place(*_: object) -> None:
        frame = sys._getframe(1)
        if get_ident() == main_thread().ident and not frame.f_globals.get("__name__", "").startswith(_STATELESS):
            place = tuple([(each.f_code.co_qualname, each.f_lasti) for each, _ in islice(walk_stack(frame), 2)])
            if fault is not None and place not in _tried:
                fault(frame, place)

    for event in _PLACES:
        sys.monitoring.register_callback(_TOOL, event, at_place)
    sys.monitoring.set_events(_TOOL, 0 if fault is None else _EVENTS.PY_START | _EVENTS.PY_RESUME | _EVENTS.CALL)


def _interrupt(_: bool, frame: FrameType, place: object) -> None:
    if task_to_preempt(frame) is not None:
        _tried.add(place)
        _watch(None)
        raise Interrupted(SqlError("57014", str(place)))


def _offload(pid: int, frame: FrameType, place: object) -> None:
    session: Any = offloadable_session(frame)
    if session is not None and session.context.backend_pid == pid:
        _tried.add(place)
        _watch(None)
        if (worker := session.workers.fork(session)) is not None:
            raise worker.offloaded_exception()


def _fail(pid: int, frame: FrameType, place: object) -> None:
    task = task_to_preempt(frame)
    session: Any = offloadable_session(frame) if task is None else task.session
    if session is not None and session.context.backend_pid == pid:
        _tried.add(place)
        error = SqlError("57014", str(place))
        try:
            if session.tasks.is_running_here:
                raise Interrupted(error)
            with patch.object(type(session.workers), "fork", side_effect=error):  # Outside a task, a fork can fail.
                session.workers.offload(frame)
        except BaseException:
            _watch(None)
            raise


def _switch(fault: Callable[..., None], session: Any, context: Any, arguments: Any) -> bool:
    was_on = sys.monitoring.get_events(_TOOL) != 0
    if was_on:
        _tried.clear()  # The next statement starts with all places again.
    _watch(partial(fault, arguments[0]) if arguments[0] else None)
    return was_on


def _compile(context: Any, routine: Any, site: Any, validity: Any) -> Any:
    if routine.name == "forge":
        return lambda session, context, arguments: arguments[0]
    if fault := {"interrupt": _interrupt, "offload": _offload, "fail": _fail}.get(routine.name):
        return partial(_switch, fault)
    return compile_routine(context, routine, site, validity)


if __name__ == "__main__":
    sys.monitoring.use_tool_id(_TOOL, "faults")
    with patch("frontend.sql.routines.bodies.compile_routine", _compile):
        runpy.run_module("deploy.cli", run_name="__main__")
