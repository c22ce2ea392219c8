"""What the compiler says of a Window node: its frame, its calls, and how its rows compare."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from frontend.builtin.registry import WindowFunction

if TYPE_CHECKING:
    from frontend.evaluation.context import Context


@dataclass(frozen=True, slots=True)
class FrameSpecification:
    """A frame clause: kinds of the bounds as in `logical.WindowFrame`.

    `start_offset` and `end_offset` take the parameters' values (see `WindowPlan`); for RANGE, `before` and `after` compute the
    sort value shifted by an offset: (value, offset) → (sort key of value - offset, of value + offset).
    """

    mode: str
    start: str
    end: str
    exclusion: str


@dataclass(frozen=True, slots=True)
class WindowCallPlan:
    """One call: a pure window function, or an aggregate's factory. `arguments` are positions in the gathered arguments.

    `filter` is the position of the FILTER condition's value, -1 for none. `skips_null` and `context` as in the registry.
    """

    function: WindowFunction | None
    create: Callable[..., Any] | None
    arguments: tuple[int, ...]
    filter: int
    skips_null: bool
    context: bool = False


@dataclass(frozen=True, slots=True)
class WindowPlan:
    """Everything about one Window node that does not depend on the execution."""

    reverse: bool
    ordered: bool
    frame: FrameSpecification
    calls: tuple[WindowCallPlan, ...]
    subtract: Callable[[Any, Any, Context], Any] | None = None
    add: Callable[[Any, Any, Context], Any] | None = None
    order_key: Callable[[Any], Any] | None = None
    descending: bool = False
    nulls_first: bool = False
