"""Which columns of a view can be written through it, as information_schema and pg_relation_is_updatable tell programs."""

from __future__ import annotations

from typing import TYPE_CHECKING

from frontend.errors import SqlError
from storage.catalog.objects import Table, View

if TYPE_CHECKING:
    from frontend.evaluation.context import Context
    from frontend.sql.binder.scopes import NamespaceItem
    from frontend.sql.plan.required_privileges import RequiredRights


def writable_columns(context: Context, view: View) -> frozenset[str]:
    """The view's columns that are columns of a table below; none where an UPDATE of the view is refused."""
    from frontend.sql.binder.from_items import table_item
    from frontend.sql.binder.statement import Query, StatementBinding
    from frontend.sql.binder.updatable_views import base_table, view_target
    from frontend.sql.binder.write_targets import new_row_ids
    from frontend.sql.system_catalog import registry

    binding = StatementBinding(context.catalog, context.search_path, registry, context)
    binding.row_security = False  # the answer is kept for all sessions, whatever their settings
    query = Query(binding)
    try:
        row_ids = new_row_ids(query, base_table(binding, view, "UPDATE"))

        def make(table: Table, alias: str, above: RequiredRights) -> NamespaceItem:
            _, names = table_item(query, table, alias, None, None, 0, "", row_ids, above)
            return names[0]

        rights = binding.require(view, "", query)  # nobody reads or writes: none are needed
        return frozenset(view_target(query, view, view.name, None, "UPDATE", row_ids, make, rights).attributes)
    except SqlError:
        return frozenset()
