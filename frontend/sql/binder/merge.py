"""MERGE: the source's rows, each with the row of the target that it matches, and what is to be done with it.

    source ─left join─ target        ON condition; an inner join where nothing is inserted
       └─ for each row: the first WHEN whose condition holds

An action for matched rows sees both, one for the others sees the source alone. Each kind of action has the rights and the policies of the statement
that it stands for.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from frontend.errors import SqlError
from frontend.sql.binder.assignments import bind_assignments
from frontend.sql.binder.coercion import to_boolean
from frontend.sql.binder.ctes import bind_with, wrap_with
from frontend.sql.binder.dml import InsertBinding
from frontend.sql.binder.expressions import bind
from frontend.sql.binder.from_items import bind_from, join_sources, table_item
from frontend.sql.binder.row_security import existing_checks, row_checks
from frontend.sql.binder.scopes import NamespaceItem, make_join, set_lateral
from frontend.sql.binder.statement import Query, StatementBinding
from frontend.sql.binder.write_targets import bind_write_target, find_target, new_row_ids
from frontend.sql.parser import syntax
from frontend.sql.plan import logical
from storage.catalog.objects import Table

if TYPE_CHECKING:
    from frontend.sql.plan.required_privileges import RequiredRights


def bind_merge(binding: StatementBinding, node: syntax.Merge) -> logical.Plan:
    """The plan of a MERGE; it has no columns."""
    binding.writes = True
    query = Query(binding)
    if node.with_ is not None:
        if node.with_.recursive:
            raise SqlError("42601", "WITH RECURSIVE is not supported for MERGE statement")
        bind_with(query, node.with_)
    _check_reachable(node.whens)
    return wrap_with(query, _Merge(query, node).plan())


def _check_reachable(whens: Sequence[syntax.MergeWhen]) -> None:
    final: set[bool] = set()
    for when in whens:
        if when.matched in final:
            raise SqlError("42601", "unreachable WHEN clause specified after unconditional WHEN clause")
        if when.condition is None:
            final.add(when.matched)


class _Merge:
    """One MERGE while it is bound."""

    def __init__(self, query: Query, node: syntax.Merge) -> None:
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
            query, relation, self.name, shown_schema, written.alias, written.position, "", self.row_ids
        )
        self.rights: list[RequiredRights] = []  # of the actions; what is read belongs to `target`

    def plan(self) -> logical.Plan:
        """The Merge node."""
        query, node = self.query, self.node
        sources = bind_from(query, [node.source])
        source_names = list(query.namespace)
        self._check_names(source_names)
        everything = [*self.target_names, *source_names]
        set_lateral(everything, False, True)
        query.namespace = everything
        with query.clause("JOIN/ON"):
            condition = to_boolean(query.binding, bind(query, node.condition), "JOIN/ON")
        key = self.target.use(logical.ROW_KEY)
        row = self.target.use(logical.WHOLE_ROW)
        actions = []
        for when in node.whens:
            query.namespace = everything if when.matched else source_names
            actions.append(self._action(when))
        self.target.close()
        assert self.target.rights is not None
        if any(when.action == "nothing" for when in node.whens):
            self.target.rights.letters.add("r")
        for rights in self.rights:
            rights.selected.update(self.target.rights.selected)
            if "w" in rights.letters:  # what UPDATE makes of a row has to be readable, too
                rights.letters |= self.target.rights.letters
        inserts = any(when.action == "insert" for when in node.whens)
        return logical.Merge(
            columns=(),
            target=bind_write_target(query.binding, self.table, self.row_ids),
            source=make_join("left" if inserts else "inner", join_sources(sources), self.target.build(), condition),
            key_id=key.id,
            row_id=row.id,
            actions=tuple([self._with_policies(action, rights) for action, rights in actions]),
        )

    def _check_names(self, source_names: Sequence[NamespaceItem]) -> None:
        for item in source_names:
            if item.relation_visible and item.name == self.name:
                raise SqlError(
                    "42712",
                    f'name "{self.name}" specified more than once',
                    detail="The name is used both as MERGE target table and data source.",
                )

    def _action(self, when: syntax.MergeWhen) -> tuple[logical.MergeAction, RequiredRights | None]:
        query = self.query
        condition = None
        if when.condition is not None:
            with query.clause("MERGE WHEN"):
                condition = to_boolean(query.binding, bind(query, when.condition), "WHEN")
        action = logical.MergeAction(matched=when.matched, kind=when.action, condition=condition)
        if when.action == "nothing":
            return action, None
        if when.action == "insert":
            return self._insert(when, action)
        rights = query.binding.require(self.table, "w" if when.action == "update" else "d", query)
        self.rights.append(rights)
        if when.action == "update":
            assigned = bind_assignments(query, self.table, self.name, when.assignments)
            rights.updated.update([number for number, _ in assigned.values])
            action = replace(action, assignments=assigned.values, records=tuple(assigned.records))
        return action, rights

    def _insert(
        self, when: syntax.MergeWhen, action: logical.MergeAction
    ) -> tuple[logical.MergeAction, RequiredRights]:
        """INSERT (columns) VALUES (…) over the source's columns."""
        written = syntax.Insert(
            relation=self.node.target.relation,
            columns=when.columns,
            query=None if when.values is None else syntax.Select(values=[when.values]),
            overriding=when.overriding,
        )
        inserting = InsertBinding(self.query, written)
        self.rights.append(inserting.rights)
        _, values = inserting.row_values()
        return replace(action, values=values), inserting.rights

    def _with_policies(self, action: logical.MergeAction, rights: RequiredRights | None) -> logical.MergeAction:
        """Row level security, which is asked when all that the statement needs is known."""
        if rights is None:
            return action
        query, ids = self.query, self.row_ids
        letter = {"insert": "a", "update": "w", "delete": "d"}[action.kind]
        existing = () if action.kind == "insert" else existing_checks(query, rights, ids, letter)
        new = () if action.kind == "delete" else row_checks(query, rights, ids, letter)
        return replace(action, existing_policies=existing, policies=new)
