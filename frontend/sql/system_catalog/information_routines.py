"""The views of information_schema about functions and procedures: routines, parameters and their privileges."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from frontend.access.acl import PUBLIC, access_of
from frontend.builtin.lookup import proc_of
from frontend.builtin.procs import Proc, all_procs
from frontend.evaluation.context import Context
from frontend.sql.system_catalog.information_schema import SCHEMA, information_row, name_columns, type_columns
from frontend.sql.system_catalog.registry import Row, rows_of
from frontend.sql.system_catalog.routines import parameters_of
from storage.catalog.objects import Routine

_MODES = {"i": "IN", "o": "OUT", "b": "INOUT", "v": "IN", "t": "OUT"}


def _visible(context: Context) -> Iterator[tuple[Proc, Routine | None]]:
    """Yield the built-in functions, and the routines that the current role owns or may execute."""
    catalog, principal = context.catalog, context.principal
    yield from ((proc, None) for proc in all_procs() if proc.kind in "fp")
    for routine in catalog.all_members(Routine):
        if principal.owns(routine) or principal.may_execute(routine.oid):
            yield proc_of(catalog, routine), routine


def specific_name(name: str, oid: int) -> str:
    """Return the name that distinguishes a routine from its overloads."""
    suffix = f"_{oid}"
    return name[: 63 - len(suffix)] + suffix


def _names(context: Context, proc: Proc, routine: Routine | None, *, is_specific_only: bool = False) -> dict[str, str]:
    schema = "pg_catalog" if routine is None else context.catalog.objects[routine.schema].name
    names = name_columns(context, "specific", schema, specific_name(proc.name, proc.oid))
    return names if is_specific_only else names | name_columns(context, "routine", schema, proc.name)


def _type(context: Context, oid: int, prefix: str) -> dict[str, Any]:
    found = type_columns(context.catalog, oid, -1)
    named = name_columns(context, f"{prefix}udt", found["udt_schema"], found["udt_name"])
    return {"data_type": found["data_type"], **named}


@rows_of(SCHEMA, "routines", from_catalog=False)
def _routines(context: Context) -> Iterator[Row]:
    for proc, routine in _visible(context):
        # `routine` is None for a built-in function. A procedure has neither a result type nor a rule for NULL
        # arguments.
        language = "INTERNAL" if routine is None else routine.language.upper()
        result = {} if proc.kind == "p" else _type(context, proc.result_type, "type_") | {"dtd_identifier": "0"}
        is_strict = "YES" if proc.is_strict else "NO"

        # Only the owner sees the body. An SQL-standard body has no source text in PostgreSQL.
        definition = None
        if routine is not None and context.principal.owns(routine):
            definition = "" if routine.is_standard_body else routine.body
        yield information_row(
            "routines",
            **_names(context, proc, routine),
            **result,
            routine_type={"f": "FUNCTION", "p": "PROCEDURE"}.get(proc.kind),
            routine_body="SQL" if language == "SQL" else "EXTERNAL",
            routine_definition=definition,
            external_language=language,
            parameter_style="GENERAL",
            is_deterministic="YES" if proc.volatility == "i" else "NO",
            sql_data_access="MODIFIES",
            is_null_call=None if proc.kind == "p" else is_strict,
            schema_level_routine="YES",
            max_dynamic_result_sets=0,
            security_type="DEFINER" if routine is not None and routine.is_security_definer else "INVOKER",
            as_locator="NO",
            is_udt_dependent="NO",
        )


@rows_of(SCHEMA, "parameters", from_catalog=False)
def _parameters(context: Context) -> Iterator[Row]:
    for proc, routine in _visible(context):
        names = _names(context, proc, routine, is_specific_only=True)
        is_shown = routine and context.principal.owns(routine)
        for position, (name, oid, mode, default) in enumerate(parameters_of(context, proc), 1):
            yield information_row(
                "parameters",
                **names,
                **_type(context, oid, ""),
                ordinal_position=position,
                parameter_mode=_MODES[mode],
                is_result="NO",
                as_locator="NO",
                parameter_name=name or None,
                dtd_identifier=str(position),
                parameter_default=default if is_shown else None,
            )


@rows_of(SCHEMA, "routine_privileges", "role_routine_grants", from_catalog=False)
def _routine_privileges(context: Context) -> Iterator[Row]:
    catalog, principal = context.catalog, context.principal
    for routine in catalog.all_members(Routine):
        for grantee, grantor, codes in access_of(routine).acl:
            if grantee == PUBLIC or principal.has_privileges_of(grantee) or principal.has_privileges_of(grantor):
                yield information_row(
                    "routine_privileges",
                    **_names(context, proc_of(catalog, routine), routine),
                    grantor=catalog.objects[grantor].name,
                    grantee="PUBLIC" if grantee == PUBLIC else catalog.objects[grantee].name,
                    privilege_type="EXECUTE",
                    is_grantable="YES" if "*" in codes or grantee == routine.owner else "NO",
                )
