"""The parsing of a PL/pgSQL routine's body, with the variables that its signature declares."""

from __future__ import annotations

from typing import Literal

from frontend.sql.binder.types import POLYMORPHIC
from frontend.sql.parser.ast import plpgsql as tree
from frontend.sql.parser.plpgsql import parse_body
from frontend.types import oids
from storage.catalog.objects import Routine

TRIGGER_VARIABLES = {
    "new": oids.RECORD, "old": oids.RECORD, "tg_name": oids.NAME, "tg_when": oids.TEXT, "tg_level": oids.TEXT,
    "tg_op": oids.TEXT, "tg_relid": oids.OID, "tg_relname": oids.NAME, "tg_table_name": oids.NAME,
    "tg_table_schema": oids.NAME, "tg_nargs": oids.INT4, "tg_argv": oids.TEXTARRAY,
}  # fmt: skip
"""The variables of a trigger function, which are its arguments in this order, and their types."""

EVENT_VARIABLES = {"tg_event": oids.TEXT, "tg_tag": oids.TEXT}
SPECIAL_VARIABLES = {oids.TRIGGER: TRIGGER_VARIABLES, oids.EVENT_TRIGGER: EVENT_VARIABLES}


def parsed_body(routine: Routine) -> tree.Body:
    """Parse the body of a routine."""
    special = tuple(SPECIAL_VARIABLES.get(routine.type, ()))
    if routine.type in POLYMORPHIC and not routine.outputs:
        special = ("$0",)
    names = tuple([parameter.name for parameter in routine.parameters])
    return parse_body(routine.body, tree.Signature(routine.name, names, special, _result(routine), routine.returns_set))


def _result(routine: Routine) -> Literal["value", "outputs", "void", "procedure"]:
    if routine.kind == "p" and routine.oid:  # A DO block has no OID.
        return "procedure"
    if routine.outputs:
        return "outputs"
    return "void" if routine.type in (oids.VOID, oids.EVENT_TRIGGER) else "value"
