"""SQL functions that report what Aurora DSQL accepts and refuses. They work under every profile."""

from __future__ import annotations

from collections.abc import Iterator

from frontend.builtin.registry import set_returning
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.settings.profiles import profile_of
from frontend.sql.dsql import checks, rules
from frontend.sql.parser.statements import parse
from frontend.sql.plan.stored_orders import STORED_ORDERS
from frontend.sql.system_catalog.relations import default_operator_class
from frontend.types.pg_type import pg_type_rows
from frontend.types.registry import format_type, is_array, is_supported
from storage.encoding import keys


@set_returning("sys.supported_datatypes()", context=True)
def supported_datatypes(context: Context) -> Iterator[tuple[str, bool, bool]]:
    """List Boreal's built-in data types, without arrays, as (`name`, `supported_in_index`, `supported_in_pushdown`).

    The last column says whether storage nodes can evaluate comparisons of the type. Only its name is known to be the
    same in Aurora DSQL. Under the profile `dsql-strict`, the list has DSQL's types.
    """
    is_strict = profile_of(context).is_strict
    for oid, row in pg_type_rows().items():
        if is_strict and row.name in rules.COLUMN_TYPES:
            yield format_type(oid), row.name in rules.KEY_TYPES, oid in STORED_ORDERS
        elif not is_strict and row.kind in "brm" and not is_array(oid) and is_supported(oid):
            yield format_type(oid), bool(default_operator_class(oid)) and keys.is_indexable(oid), oid in STORED_ORDERS


@set_returning("sys.dsql_refusals(text)")
def dsql_refusals(sql: str) -> Iterator[tuple[int | None, str, str]]:
    """Return what the profile `dsql-strict` would refuse in an SQL text, without running it.

    The columns are `statement` (counted from 1), `sqlstate` and `message`. A text that cannot be parsed gives one row
    with a NULL `statement`, and a warning has the SQLSTATE `01000`. Only the [rules on syntax](dsql-rules.md#syntax)
    are checked.
    """
    try:
        statements = parse(sql)
    except SqlError as error:
        yield None, error.sqlstate, error.message
        return
    for number, parsed in enumerate(statements, 1):
        for refusal in checks.syntax_refusals(parsed.statement):
            yield number, refusal.sqlstate, refusal.message


@set_returning("sys.dsql_schema_refusals()", context=True)
def dsql_schema_refusals(context: Context) -> Iterator[tuple[str | None, str, str, str]]:
    """Return the objects of the current database that break DSQL's [rules on schemas](dsql-rules.md#schema).

    The columns are `schema_name`, `object_name`, `sqlstate` and `message`.
    """
    catalog = context.catalog
    for item, refusal in checks.schema_refusals(catalog, catalog.objects):
        schema = catalog.objects.get(getattr(item, "schema", 0))
        yield schema.name if schema is not None else None, item.name, refusal.sqlstate, refusal.message
