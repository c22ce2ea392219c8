"""Binding of MERGE: joins each source row to the matching target row and selects an action for it.

    source ─join─ target             ON condition; outer on each side whose unmatched rows have an action
       └─ for each row: the first WHEN whose condition holds

WHEN MATCHED actions see both rows, and the others see only the row that exists. Each action requires the same
privileges and applies the same policies as the corresponding INSERT, UPDATE or DELETE statement. The target can be a
view that is automatically updatable, or that has an INSTEAD OF trigger for each action.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from frontend.errors import SqlError
from frontend.sql.binder.assignments import bind_assignments
from frontend.sql.binder.ctes import bind_with, wrap_with
from frontend.sql.binder.dml import InsertBinding, bind_returning, bind_target_item
from frontend.sql.binder.expressions import bind_clause
from frontend.sql.binder.from_items import bind_from, join_sources
from frontend.sql.binder.row_security import existing_checks, row_checks
from frontend.sql.binder.row_versions import WrittenRelation, add_old_and_new, bind_version, view_over_row
from frontend.sql.binder.scopes import NamespaceItem, make_join, set_lateral
from frontend.sql.binder.statement import Query, StatementBinding, reference
from frontend.sql.binder.triggers import bind_target
from frontend.sql.binder.updatable_views import base_table, bind_view_assignments
from frontend.sql.binder.write_targets import find_target, new_row_ids
from frontend.sql.parser import ast
from frontend.sql.plan import logical
from frontend.sql.plan.nodes import replace
from frontend.sql.plan.required_privileges import RequiredPrivileges
from frontend.types import oids
from storage.catalog.objects import View

_JOIN_KINDS = {(False, False): "inner", (True, False): "left", (False, True): "right", (True, True): "full"}
"""By whether the unmatched rows of the source, and those of the target, are needed."""


def bind_merge(binding: StatementBinding, node: ast.Merge, parent: Query | None = None) -> logical.Plan:
    """Bind a MERGE and return its plan, whose columns are those of RETURNING."""
    binding.writes = True
    query = Query(binding, parent)
    if node.with_ is not None:
        if node.with_.recursive:
            raise SqlError("42601", "WITH RECURSIVE is not supported for MERGE statement")
        bind_with(query, node.with_)
    _check_reachable(node.whens)
    return wrap_with(query, _Merge(query, node).plan())


def _check_reachable(whens: Sequence[ast.MergeWhen]) -> None:
    final: set[tuple[bool, bool]] = set()
    for when in whens:
        if (when.matched, when.by_source) in final:
            raise SqlError("42601", "unreachable WHEN clause specified after unconditional WHEN clause")
        if when.condition is None:
            final.add((when.matched, when.by_source))


class _Action(NamedTuple):
    """A bound WHEN clause, with the privileges that it needs on the target and on the table below a view."""

    action: logical.MergeAction
    privileges: RequiredPrivileges | None = None
    table_privileges: RequiredPrivileges | None = None


class _Merge:
    """The state of binding one MERGE statement. What it reads is recorded in `target.privileges`."""

    def __init__(self, query: Query, node: ast.Merge) -> None:
        self.query = query
        self.node = node
        self.operations = [when.action.upper() for when in node.whens]
        self.command = self._command()
        self.target = bind_target_item(query, node.target, self.command, "")
        self.target_item = query.namespace.pop()
        self.relation = WrittenRelation(self.target.table, self.target.view, self.command, self.target.privileges)

    def _command(self) -> str:
        """Return the operation as whose target a view is bound. Raise 0A000 if others would write somewhere else."""
        binding = self.query.binding
        # DELETE comes last, because it binds no CHECK OPTION.
        commands = [each for each in ("INSERT", "UPDATE", "DELETE") if each in self.operations] or ["DELETE"]
        relations = [find_target(binding, self.node.target.relation, each)[0] for each in commands]
        tables = [
            base_table(binding, each, command) if isinstance(each, View) else each
            for each, command in zip(relations, commands, strict=True)
        ]
        if len({each.oid for each in tables}) > 1:
            name = next(each.name for each in tables if isinstance(each, logical.ViewTarget))
            raise SqlError(
                "0A000",
                f'cannot merge into view "{name}"',
                detail="MERGE is not supported for views with INSTEAD OF triggers for some actions but not all.",
                hint="To enable merging into the view, either provide a full set of INSTEAD OF triggers or drop the "
                "existing INSTEAD OF triggers.",
            )
        return commands[0]

    def plan(self) -> logical.Plan:
        """Bind the source, the actions and RETURNING, and build the Merge node."""
        query, node, target = self.query, self.node, self.target
        sources = bind_from(query, [node.source])
        source_names = list(query.namespace)
        self._check_names(source_names)
        everything = [self.target_item, *source_names]
        set_lateral(everything, False, True)
        query.namespace = everything
        condition = bind_clause(query, node.condition, "JOIN/ON")
        key, row = target.source.use(logical.ROW_KEY), target.source.use(logical.WHOLE_ROW)

        actions = []
        for when in node.whens:
            unmatched = [self.target_item] if when.by_source else source_names
            query.namespace = everything if when.matched else unmatched
            actions.append(self._action(when))
        target.source.close()

        # RETURNING sees the source, and then the row that the action has written or deleted.
        versions: tuple[logical.RowVersion, ...] = ()
        if node.returning:
            for source_item in source_names if self._changes_unmatched_targets else ():
                if (absent := source_item.source or source_item.join) is not None:
                    absent.nullable = True
            query.merge_action = query.column("merge_action", oids.TEXT)
            item, written = bind_version(query, self.relation, "written", self._name, self.target_item.schema)
            query.namespace = [*source_names, item]
            versions = (written._replace(action_id=query.merge_action.id), *add_old_and_new(query, node, self.relation))
        columns, returning = bind_returning(query, node.returning)
        self._require_reads(actions)

        source, marker_id = self._joined(join_sources(sources), condition)
        write_target = bind_target(query.binding, target.table, target.row_ids, self.operations, target.source.is_only)
        view_checks = () if target.written is None else target.written.checks
        return logical.Merge(
            columns=columns,
            target=replace(write_target, versions=versions, view_checks=view_checks),
            source=source,
            key_id=key.id,
            row_id=row.id,
            actions=tuple(map(self._with_policies, actions)),
            returning=returning,
            marker_id=marker_id,
        )

    @property
    def _name(self) -> str:
        return self.target_item.name or ""

    @property
    def _changes_unmatched_targets(self) -> bool:
        return any(when.by_source and when.action != "nothing" for when in self.node.whens)

    def _joined(self, source: logical.Plan, condition: logical.Expression) -> tuple[logical.Plan, int]:
        """Return the join of the source with the target, and `Merge.marker_id`."""
        written, table = self.target.written, self.target.source
        if written is not None and written.barriers:
            table.restriction, table.barriers = written.condition, written.barriers
        rows = table.build()
        if written is not None and not written.barriers and written.condition is not None:
            rows = logical.Filter(columns=rows.columns, input=rows, condition=written.condition)

        marker_id = 0
        if self._changes_unmatched_targets:
            marker = self.query.column("*", oids.BOOL)
            values = (*map(reference, source.columns), logical.Constant(type=oids.BOOL, value=True))
            source = logical.Project(columns=(*source.columns, marker), input=source, expressions=values)
            marker_id = marker.id
        return make_join(_JOIN_KINDS["INSERT" in self.operations, bool(marker_id)], source, rows, condition), marker_id

    def _require_reads(self, actions: Sequence[_Action]) -> None:
        """Apply the SELECT policies to an updated row if the statement reads the target, and to a returned new row."""
        reads = self.target.privileges
        if "NOTHING" in self.operations:
            reads.privilege_codes.add("r")
        for action, privileges, _ in actions:
            if privileges is not None:
                privileges.selected.update(reads.selected)
                if action.kind == "update" or (action.kind == "insert" and self.node.returning):
                    privileges.privilege_codes |= reads.privilege_codes

    def _check_names(self, source_names: Sequence[NamespaceItem]) -> None:
        for item in source_names:
            if item.relation_visible and item.name == self._name:
                raise SqlError(
                    "42712",
                    f'name "{self._name}" specified more than once',
                    detail="The name is used both as MERGE target table and data source.",
                )

    def _action(self, when: ast.MergeWhen) -> _Action:
        query, table, view = self.query, self.target.table, self.target.view
        condition = bind_clause(query, when.condition, "MERGE WHEN", "WHEN") if when.condition else None
        action = logical.MergeAction(
            matched=when.matched, by_source=when.by_source, kind=when.action, condition=condition
        )
        if when.action == "nothing":
            return _Action(action)
        if when.action == "insert":
            return self._insert(when, action)

        # The action has privileges of its own on each level of a view, so that its policies do not filter the join.
        privileges = query.binding.require(view or table, "w" if when.action == "update" else "d", query)
        written = None
        if view is not None:
            relation = self.relation._replace(privileges=privileges)
            written = view_over_row(query, relation, new_row_ids(query, table), self._name, None)

        if when.action == "update":
            if view is not None and written is not None:
                assigned = bind_view_assignments(
                    query, table, view, written, self.target_item, when.assignments, "UPDATE"
                )
            else:
                assigned = bind_assignments(query, table, self.target_item, when.assignments)
                privileges.updated.update([number for number, _ in assigned.values])
            action = replace(action, assignments=assigned.values, records=tuple(assigned.records))
        return _Action(action, privileges, privileges if written is None else written.levels[-1][0])

    def _insert(self, when: ast.MergeWhen, action: logical.MergeAction) -> _Action:
        """Bind the action INSERT (columns) VALUES (…) over the source's columns."""
        written = ast.Insert(
            relation=self.node.target.relation,
            columns=when.columns,
            query=None if when.values is None else ast.Select(values=[when.values]),
            overriding=when.overriding,
        )
        inserting = InsertBinding(self.query, written)
        _, values = inserting.row_values()
        on_table = inserting.privileges if inserting.written is None else inserting.written.levels[-1][0]
        return _Action(replace(action, values=values), inserting.privileges, on_table)

    def _with_policies(self, bound: _Action) -> logical.MergeAction:
        """Add the row-level security checks to an action, once all required privileges are known."""
        action, _, privileges = bound
        if privileges is None:
            return action
        query, ids = self.query, self.target.row_ids
        privilege_code = {"insert": "a", "update": "w", "delete": "d"}[action.kind]
        existing = () if action.kind == "insert" else existing_checks(query, privileges, ids, privilege_code)
        new = () if action.kind == "delete" else row_checks(query, privileges, ids, privilege_code)
        return replace(action, existing_policies=existing, policies=new)
