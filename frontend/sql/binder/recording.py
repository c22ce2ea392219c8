"""The context in which cached plans and routines are compiled, which records all that they learn from the catalog.

Every way from a context to the catalog, including the privilege checks, leads to one `RecordingCatalog`. An attribute
that is not known to be independent of the catalog makes the result depend on the whole of it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol, cast

from frontend.access.privileges import Principal
from frontend.builtin.lookup import SearchPath
from frontend.evaluation.context import Context
from storage.catalog.dependencies import CatalogDependencies, RecordingCatalog

_INDEPENDENT = frozenset({
    "bytea_output", "date_style", "extra_float_digits", "get_setting", "interval_style", "is_read_only_session",
    "notice", "reads_history", "time_zone", "transaction_timestamp", "tries_changes",
})  # fmt: skip


class ScopedContext(Context, Protocol):
    """A context for which compiled code can be cached."""

    def scope(self) -> int:
        """Return a number that is equal exactly for sessions with the same name resolution and privileges."""

    @property
    def plan_scope(self) -> int:
        """Return the part of the last `scope` that outlasts DDL (see `PlanService.scopes`)."""


class RecordingContext:
    """Stands for `context`, whose `definitions` are recorded by `catalog`.

    The dependencies are complete for the `plan_scope` that the context had when this object was created.
    """

    def __init__(self, context: ScopedContext, catalog: RecordingCatalog) -> None:
        self._context, self.definitions = context, catalog
        plan_scope, principal, path = context.plan_scope, context.principal, context.search_path
        context.scope()  # A preempted session may have met DDL that changes its search path.
        if not catalog.records(principal.catalog) or context.reads_history or plan_scope != context.plan_scope:
            catalog.dependencies.is_everything = True
            self.principal, self.search_path = principal, path
            return
        self.catalog = self.authority = catalog
        self.principal = Principal(catalog, principal.role, principal.session_role)
        self.search_path = checked = SearchPath(path)
        checked.require_schema, checked.depend_on = self.principal.require_schema, catalog.dependencies.names.update

    def __getattr__(self, name: str) -> Any:
        return getattr(self._context if name in _INDEPENDENT else self.unrecorded(), name)

    def unrecorded(self) -> Context:
        """Return the context itself, and make the result depend on the whole catalog."""
        self.definitions.dependencies.is_everything = True
        return self._context


def recorded[Value](context: ScopedContext, build: Callable[[Context], Value]) -> tuple[Value, CatalogDependencies]:
    """Return `build(a recording context)` and its dependencies. The transaction then depends on the resolved names."""
    with RecordingCatalog(context.definitions) as catalog:
        try:
            return build(cast(Context, RecordingContext(context, catalog))), catalog.dependencies
        finally:
            _depend_on_names(context, catalog.dependencies)


def is_reusable(context: Context, dependencies: CatalogDependencies) -> bool:
    """Check whether `recorded` would build the same again in its `plan_scope`, and if so depend on the same names."""
    if found := dependencies.hold(context.catalog):
        _depend_on_names(context, dependencies)
    return found


def _depend_on_names(context: Context, dependencies: CatalogDependencies) -> None:
    if dependencies.names and isinstance(path := context.search_path, SearchPath):
        path.depend_on(frozenset(dependencies.names))
