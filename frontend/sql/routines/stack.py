"""PostgreSQL's CONTEXT for errors and notices in routines, read from the Python stack.

Running a body records nothing. A compiled PL/pgSQL function has a table from its Python lines to lines of CONTEXT, and
the frame that runs a statement holds that statement.
"""

from __future__ import annotations

from traceback import walk_stack, walk_tb
from types import FrameType

from frontend.errors import SqlError
from frontend.evaluation.safepoints import STATEMENT_METHODS

PLACES = "PLACES"
"""The global of a compiled body that maps its line numbers to lines of CONTEXT."""

LINES_MAX = 1000


def add_stack(error: SqlError, frame: FrameType) -> None:
    """Append the running routines and their statements to the CONTEXT, innermost first, unless that has been done.

    Args:
        frame: The frame that has caught the error, or that is sending it as a notice.
    """
    if error.has_stack:
        return
    error.has_stack = True
    lines = [error.context] if error.context else []
    inner = list(walk_tb(error.__traceback__))
    outer = frame.f_back if inner and inner[0][0] is frame else frame
    for each, number in (*reversed(inner), *(walk_stack(outer) if outer else ())):
        line = None
        if (places := each.f_globals.get(PLACES)) is not None and each.f_code.co_name == "routine":
            line = places[number]
        elif id(each.f_code) in STATEMENT_METHODS:
            line = each.f_locals["self"].context_line(error)
        if line is not None:
            lines.append(line)
    error.context = "\n".join(lines[:LINES_MAX]) or None
