"""The compiler's description of a Window node for the executor: its frame, its calls and its row order."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from frontend.builtin.registry import WindowFunction

if TYPE_CHECKING:
    from frontend.evaluation.context import Context


@dataclass(frozen=True, slots=True)
class FrameSpecification:
    """A frame clause, with the kinds of bounds as in `logical.WindowFrame`.

    The offsets are not part of it: they can depend on parameters, and are passed at run time. For RANGE frames,
    `WindowPlan.subtract` and `WindowPlan.add` shift the ORDER BY value by an offset.
    """

    mode: str
    start: str
    end: str
    exclusion: str


@dataclass(frozen=True, slots=True)
class WindowCallPlan:
    """One window call: either a true window function or an aggregate's accumulator factory.

    Attributes:
        arguments: Indexes of the call's arguments among the values collected for each row.
        filter: Index of the FILTER condition's value, or -1 if there is none.
        skips_null: Whether the aggregate ignores rows that have a NULL argument.
        context: Whether `create` takes the session context as an argument.
    """

    function: WindowFunction | None
    create: Callable[..., Any] | None
    arguments: tuple[int, ...]
    filter: int
    skips_null: bool
    context: bool = False


@dataclass(frozen=True, slots=True)
class WindowPlan:
    """The description of one Window node that is shared by all executions."""

    reverse: bool
    ordered: bool
    frame: FrameSpecification
    calls: tuple[WindowCallPlan, ...]
    subtract: Callable[[Any, Any, Context], Any] | None = None
    add: Callable[[Any, Any, Context], Any] | None = None
    order_key: Callable[[Any], Any] | None = None
    descending: bool = False
