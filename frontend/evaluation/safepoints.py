"""Safepoints: where a statement that takes too long may be halted, given up, or left to a copy of the node.

A function says it of itself, once, where it is defined: `PLANNING.add(plan)`. The watchdog and the copies of the node
(`frontend.offload`) look for these functions on the stack of whatever runs too long.
"""

from __future__ import annotations

from collections.abc import Callable
from types import CodeType
from typing import Any

PLAN_FILE = "<plan "
"""What the names of compiled plans begin with, where other code has the name of its file."""

ROW_ENCODER_FILE = "<row encoder "
"""The same for the functions that make rows into bytes."""


class Functions(dict[int, CodeType]):
    """A set of functions, asked by `id(frame.f_code)`. The stack of a statement that nests deeply has ten thousand frames, and a code object
    in a set would be compared by all that it consists of."""

    def add(self, *functions: Callable[..., Any]) -> None:
        """Add functions."""
        for function in functions:
            self[id(function.__code__)] = function.__code__


BOUNDED = Functions()
"""Methods that run a bounded statement at once, of objects whose attribute `session` says whose it is. Their callers catch `Left`."""

ANSWERING = Functions()
"""Functions that they call to run it, beside compiled plans and row encoders. Whatever else they call cannot be left."""


OPTIONAL = Functions()
"""Functions whose work need not be done: they catch `Heavy` around all that they call, and do without."""

PLANNING = Functions()
"""Functions that read statements or their parameters, and make plans. Those that look at a schema have a parameter `context`."""

FOR_LATER = Functions()
"""Functions that make plans for another time, at which it is seen whether they still hold, or change their own transaction only."""

FOR_ALL = Functions()
"""Functions that make what the node keeps for all sessions. They are halted and go on here: what a copy makes is gone with it, and would be made again by each
statement that wants it."""
