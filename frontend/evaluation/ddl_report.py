"""What a DDL statement has done, as far as its event triggers can ask for it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from frontend.errors import SqlError

Address = tuple[int, int, int]
"""An object or a part of one, as in pg_depend: (OID of its system relation, its OID, attribute number or 0)."""

CHANGED_PERSISTENCE, COMPUTED_DEFAULT, CONVERTED_COLUMN = 1, 2, 4
"""The bits of pg_event_trigger_table_rewrite_reason()."""


class Command(NamedTuple):
    """A row of pg_event_trigger_ddl_commands(). GRANT has a `target` such as "TABLE" instead of an address."""

    tag: str
    target: Address | str


@dataclass(slots=True)
class DdlReport:
    """The report of one attempt of a statement. `frontend.sql.ddl.reports` fills it.

    Attributes:
        named: The existing object that the statement has named, or the error of that lookup.
        defined: The OID of the routine or view that the statement has created or replaced.
        removed: What DROP has collected, each with True if the statement has named it.
        dropped: Computes the rows of pg_event_trigger_dropped_objects(). None if there are none.
        rewrites: The reasons for the rewrites whose triggers have not fired yet, by table OID.
        fire_rewrites: Fires those triggers. None if they must wait, because a later action may add a reason.
    """

    in_extension: bool = False
    commands: list[Command] = field(default_factory=list)
    named: Address | SqlError | None = None
    defined: int = 0
    removed: dict[Address, bool] = field(default_factory=dict)
    dropped: Callable[[], list[tuple[Any, ...]]] | None = None
    rewrites: dict[int, int] = field(default_factory=dict)
    fire_rewrites: Callable[[], None] | None = None


class DdlEvent(NamedTuple):
    """The event for which a trigger runs. `table` and `reason` are set for table_rewrite."""

    name: str
    tag: str
    report: DdlReport | None
    table: int = 0
    reason: int = 0
