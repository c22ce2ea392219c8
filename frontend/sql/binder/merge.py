"""Binding of MERGE: joins each source row to the matching target row and selects an action for it.

    source ─left join─ target        ON condition; an inner join if there is no INSERT action
       └─ for each row: the first WHEN whose condition holds

WHEN MATCHED actions see both rows; WHEN NOT MATCHED actions see only the source. Each action requires the same
privileges and applies the same policies as the corresponding INSERT, UPDATE or DELETE statement.
"""

from __future__ import annotations

from collections.abc import Sequence

from frontend.errors import SqlError
from frontend.sql.binder.assignments import bind_assignments
from frontend.sql.binder.ctes import bind_with, wrap_with
from frontend.sql.binder.dml import InsertBinding
from frontend.sql.binder.expressions import bind_clause
from frontend.sql.binder.from_items import bind_from, join_sources, table_item
from frontend.sql.binder.row_security import existing_checks, row_checks
from frontend.sql.binder.scopes import NamespaceItem, make_join, set_lateral
from frontend.sql.binder.statement import Query, StatementBinding
from frontend.sql.binder.triggers import bind_target
from frontend.sql.binder.write_targets import find_target, new_row_ids
from frontend.sql.parser import ast
from frontend.sql.plan import logical
from frontend.sql.plan.nodes import replace
from frontend.sql.plan.required_privileges import RequiredPrivileges
from storage.catalog.objects import Table


def bind_merge(binding: StatementBinding, node: ast.Merge) -> logical.Plan:
    """Bind a MERGE and return its plan, which has no output columns."""
    binding.writes = True
    query = Query(binding)
    if node.with_ is not None:
        if node.with_.recursive:
            raise SqlError("42601", "WITH RECURSIVE is not supported for MERGE statement")
        bind_with(query, node.with_)
    _check_reachable(node.whens)
    return wrap_with(query, _Merge(query, node).plan())


def _check_reachable(whens: Sequence[ast.MergeWhen]) -> None:
    final: set[bool] = set()
    for when in whens:
        if when.matched in final:
            raise SqlError("42601", "unreachable WHEN clause specified after unconditional WHEN clause")
        if when.condition is None:
            final.add(when.matched)


class _Merge:
    """The state of binding one MERGE statement."""

    def __init__(self, query: Query, node: ast.Merge) -> None:
        self.query = query
        self.node = node
        written = node.target
        relation, schema = find_target(query.binding, written.relation)
        if not isinstance(relation, Table):
            raise SqlError(
                "0A000",
                f'cannot execute MERGE on relation "{relation.name}"',
                detail="This operation is not supported for views.",
            )
        self.table = relation
        self.name = written.relation.name if written.alias is None else written.alias.name
        self.row_ids = new_row_ids(query, relation)
        shown_schema = schema if written.alias is None else None
        self.target, self.target_names = table_item(
            query, relation, self.name, shown_schema, written.alias, "", self.row_ids
        )
        self.target.is_only = written.only
        self.privileges: list[RequiredPrivileges] = []  # of the actions; reads are recorded in `target`

    def plan(self) -> logical.Plan:
        """Bind the source and the actions, and build the Merge node."""
        query, node = self.query, self.node
        sources = bind_from(query, [node.source])
        source_names = list(query.namespace)
        self._check_names(source_names)
        everything = [*self.target_names, *source_names]
        set_lateral(everything, False, True)
        query.namespace = everything
        condition = bind_clause(query, node.condition, "JOIN/ON")
        key = self.target.use(logical.ROW_KEY)
        row = self.target.use(logical.WHOLE_ROW)
        actions = []
        for when in node.whens:
            query.namespace = everything if when.matched else source_names
            actions.append(self._action(when))
        self.target.close()
        assert self.target.privileges is not None
        if any(when.action == "nothing" for when in node.whens):
            self.target.privileges.privilege_codes.add("r")
        for privileges in self.privileges:
            privileges.selected.update(self.target.privileges.selected)
            if "w" in privileges.privilege_codes:  # the updated row must also be readable
                privileges.privilege_codes |= self.target.privileges.privilege_codes
        inserts = any(when.action == "insert" for when in node.whens)
        operations = [when.action.upper() for when in node.whens]
        return logical.Merge(
            columns=(),
            target=bind_target(query.binding, self.table, self.row_ids, operations, self.target.is_only),
            source=make_join("left" if inserts else "inner", join_sources(sources), self.target.build(), condition),
            key_id=key.id,
            row_id=row.id,
            actions=tuple([self._with_policies(action, privileges) for action, privileges in actions]),
        )

    def _check_names(self, source_names: Sequence[NamespaceItem]) -> None:
        for item in source_names:
            if item.relation_visible and item.name == self.name:
                raise SqlError(
                    "42712",
                    f'name "{self.name}" specified more than once',
                    detail="The name is used both as MERGE target table and data source.",
                )

    def _action(self, when: ast.MergeWhen) -> tuple[logical.MergeAction, RequiredPrivileges | None]:
        query = self.query
        condition = bind_clause(query, when.condition, "MERGE WHEN", "WHEN") if when.condition else None
        action = logical.MergeAction(matched=when.matched, kind=when.action, condition=condition)
        if when.action == "nothing":
            return action, None
        if when.action == "insert":
            return self._insert(when, action)
        privileges = query.binding.require(self.table, "w" if when.action == "update" else "d", query)
        self.privileges.append(privileges)
        if when.action == "update":
            assigned = bind_assignments(query, self.table, self.target_names[0], when.assignments)
            privileges.updated.update([number for number, _ in assigned.values])
            action = replace(action, assignments=assigned.values, records=tuple(assigned.records))
        return action, privileges

    def _insert(
        self, when: ast.MergeWhen, action: logical.MergeAction
    ) -> tuple[logical.MergeAction, RequiredPrivileges]:
        """Bind the action INSERT (columns) VALUES (…) over the source's columns."""
        written = ast.Insert(
            relation=self.node.target.relation,
            columns=when.columns,
            query=None if when.values is None else ast.Select(values=[when.values]),
            overriding=when.overriding,
        )
        inserting = InsertBinding(self.query, written)
        self.privileges.append(inserting.privileges)
        _, values = inserting.row_values()
        return replace(action, values=values), inserting.privileges

    def _with_policies(self, action: logical.MergeAction, privileges: RequiredPrivileges | None) -> logical.MergeAction:
        """Add the row-level security checks to an action, once all required privileges are known."""
        if privileges is None:
            return action
        query, ids = self.query, self.row_ids
        privilege_code = {"insert": "a", "update": "w", "delete": "d"}[action.kind]
        existing = () if action.kind == "insert" else existing_checks(query, privileges, ids, privilege_code)
        new = () if action.kind == "delete" else row_checks(query, privileges, ids, privilege_code)
        return replace(action, existing_policies=existing, policies=new)
