"""SQL functions that report what Aurora DSQL would refuse. They work under every profile and change nothing."""

from __future__ import annotations

from collections.abc import Iterator

from frontend.builtin.registry import set_returning
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.sql.dsql import checks
from frontend.sql.parser.statements import parse


@set_returning("sys.dsql_refusals(text)")
def dsql_refusals(sql: str) -> Iterator[tuple[int | None, str, str]]:
    """Return what the profile `dsql-strict` would refuse in an SQL text, without running it.

    The columns are `statement` (counted from 1), `sqlstate` and `message`. A text that cannot be parsed gives one row
    with a NULL `statement`. Only the [rules on syntax](dsql-rules.md#syntax) are checked.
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
