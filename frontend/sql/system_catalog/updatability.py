"""Determines which columns of a view are updatable, for information_schema and pg_relation_is_updatable."""

from __future__ import annotations

from typing import TYPE_CHECKING

from frontend.errors import SqlError
from storage.catalog.objects import Table, View

if TYPE_CHECKING:
    from frontend.evaluation.context import Context
    from frontend.sql.binder.scopes import NamespaceItem
    from frontend.sql.plan.required_privileges import RequiredPrivileges


def is_updatable(context: Context, view: View, operation: str, with_triggers: bool) -> bool:
    """Check whether the view accepts "INSERT", "UPDATE" or "DELETE", optionally by means of INSTEAD OF triggers."""
    if with_triggers and view.has_instead_trigger(operation):
        return True
    columns = _columns(context, view, operation if with_triggers else "")
    return columns is not None and (bool(columns) or operation == "DELETE")


def writable_columns(context: Context, view: View) -> frozenset[str]:
    """Return the names of the view's columns that map to base table columns; empty if it is not updatable."""
    return _columns(context, view, "") or frozenset()


def _columns(context: Context, view: View, operation: str) -> frozenset[str] | None:
    """Return the `writable_columns`, or None if the view's query is not automatically updatable.

    An underlying view counts as a table if it has an INSTEAD OF trigger for `operation`.
    """
    from frontend.sql.binder.from_items import table_item
    from frontend.sql.binder.statement import Query, StatementBinding
    from frontend.sql.binder.updatable_views import base_table, view_target
    from frontend.sql.binder.write_targets import new_row_ids
    from frontend.sql.system_catalog import registry

    binding = StatementBinding(context.catalog, context.search_path, registry, context)
    binding.row_security = False  # The result is cached for all sessions, so it must not depend on their settings.
    query = Query(binding)
    try:
        row_ids = new_row_ids(query, base_table(binding, view, operation))

        def make(table: Table, alias: str, above: RequiredPrivileges) -> NamespaceItem:
            _, names = table_item(query, table, alias, None, None, "", row_ids, above)
            return names[0]

        required = binding.require(view, "", query)  # No rows are read or written, so no privileges are required.
        return frozenset(view_target(query, view, view.name, None, operation, row_ids, make, required).attributes)
    except SqlError:
        return None
