"""Row level security: which policies a statement meets on a table, and their conditions, bound into its plan.

    reading   TableSource.build ──barrier──▶ a Filter below all that the statement itself asks (`logical.Filter.security`)
    writing   INSERT, UPDATE    ──row_checks▶ conditions that every new row has to pass, before its constraints (42501)

Whose policies: those of the role as which the relation is read or written (`required_privileges.py`). They are for all but superusers, roles
with BYPASSRLS, and owners where the table does not say FORCE. Plans belong to a role, so a plan has the policies of one.

A policy's USING is asked of rows that exist, its WITH CHECK (or else USING) of rows to come. Permissive policies are alternatives,
restrictive ones all have to hold; where there is no permissive one, there are no rows. As in PostgreSQL (rowsecurity.c), a statement that
also needs the SELECT privilege (WHERE, RETURNING) meets the SELECT policies as well.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, NamedTuple

from frontend.access.privileges import Principal, is_secured
from frontend.errors import SqlError
from frontend.sql.binder.coercion import to_boolean
from frontend.sql.binder.expressions import bind
from frontend.sql.binder.scopes import NamespaceItem, ScopeColumn
from frontend.sql.binder.stored_expressions import parse_stored, row_namespace
from frontend.sql.binder.write_targets import by_number
from frontend.sql.plan import logical
from frontend.types import oids
from storage.catalog.objects import Policy, Table

if TYPE_CHECKING:
    from frontend.sql.binder.scopes import TableSource
    from frontend.sql.binder.statement import Query, StatementBinding
    from frontend.sql.plan.required_privileges import RequiredRights

_FALSE = logical.Constant(type=oids.BOOL, value=False)


class _Policies(NamedTuple):
    """The policies of a table for one command and one role."""

    permissive: tuple[Policy, ...]
    restrictive: tuple[Policy, ...]


def _secured(binding: StatementBinding, rights: RequiredRights) -> tuple[Table, Principal] | None:
    """The table as it is now, and who meets its policies; None where nobody does."""
    relation = rights.relation
    if not binding.row_security or not isinstance(relation, Table):
        return None
    authority = binding.context.authority
    now = authority.objects.get(relation.oid, relation)
    if not isinstance(now, Table) or not now.row_security:
        return None
    role = binding.context.role_oid if rights.acting_role is None else rights.acting_role
    principal = Principal(authority, role)
    if not is_secured(now, principal):
        return None
    if binding.context.get_setting("row_security") == "off":
        hint = "To disable the policy for the table's owner, use ALTER TABLE NO FORCE ROW LEVEL SECURITY."
        raise SqlError(
            "42501",
            f'query would be affected by row-level security policy for table "{now.name}"',
            hint=hint if principal.owns(now) else None,
        )
    return now, principal


def _policies(table: Table, principal: Principal, command: str) -> _Policies:
    mine = [
        policy
        for policy in table.policies
        if policy.command in ("*", command) and any(role == 0 or principal.has_rights_of(role) for role in policy.roles)
    ]
    return _Policies(
        tuple([policy for policy in mine if policy.permissive]),
        tuple([policy for policy in mine if not policy.permissive]),
    )


@contextmanager
def _expanding(binding: StatementBinding, table: Table, item: NamespaceItem, query: Query) -> Iterator[None]:
    """While a table's policies are bound over one of its rows. 42P17 where they read the table themselves."""
    if table.oid in binding.securing:
        raise SqlError("42P17", f'infinite recursion detected in policy for relation "{table.name}"')
    binding.securing.append(table.oid)
    before = query.namespace
    query.namespace = [item]
    try:
        with binding.inside_view(table.name), query.clause("POLICY"):
            yield
    finally:
        query.namespace = before
        binding.securing.pop()


@contextmanager
def _acting(binding: StatementBinding, role: int | None) -> Iterator[None]:
    before, binding.acting_role = binding.acting_role, role
    try:
        yield
    finally:
        binding.acting_role = before


def _letters(rights: RequiredRights) -> set[str]:
    return rights.letters if rights.written_through is None else rights.written_through.letters


def bind_condition(query: Query, text: str) -> logical.Expression:
    """A policy's stored text over the row in the query's namespace."""
    return to_boolean(query.binding, bind(query, parse_stored(text)), "POLICY")


def _any_of(conditions: Sequence[logical.Expression]) -> logical.Expression:
    if len(conditions) == 1:
        return conditions[0]
    return logical.BooleanOperation(type=oids.BOOL, operator="or", arguments=tuple(conditions))


# ── rows that exist ─────────────────────────────────────────────────────────────────────────────────────────────────


def barrier(source: TableSource) -> logical.Expression | None:
    """What goes before everything that the statement asks of a table's rows: its policies, and the view that it is written through."""
    parts = tuple([part for part in (readable(source), source.restriction) if part is not None])
    if len(parts) < 2:
        return parts[0] if parts else None
    return logical.BooleanOperation(type=oids.BOOL, operator="and", arguments=parts)


def readable(source: TableSource) -> logical.Expression | None:
    """What a row has to pass to be seen (and changed, locked) by the statement; None where every row is.

    To be asked when all of the statement's level is bound: only then it is known what the statement needs.
    """
    rights, query = source.rights, source.query
    binding = query.binding
    found = None if rights is None else _secured(binding, rights)
    if rights is None or found is None:
        return None
    table, principal = found
    letters = _letters(rights)
    columns = [
        ScopeColumn(column.name, column.type, column.typmod, source, column.number)
        for column in source.table.columns
        if not column.dropped
    ]
    parts: list[logical.Expression] = []
    item = NamespaceItem(table.name, columns, source, relation_oid=table.oid)
    with _acting(binding, rights.acting_role), _expanding(binding, table, item, query):
        for command in ("w", "d", "r"):
            if command not in letters:
                continue
            policies = _policies(table, principal, command)
            alternatives = [bind_condition(query, item.using) for item in policies.permissive if item.using is not None]
            if not alternatives:
                parts = [_FALSE]
                break
            parts += [bind_condition(query, item.using) for item in policies.restrictive if item.using is not None]
            parts.append(_any_of(alternatives))
    if len(parts) < 2:
        return parts[0] if parts else None
    return logical.BooleanOperation(type=oids.BOOL, operator="and", arguments=tuple(parts))


# ── rows to come ────────────────────────────────────────────────────────────────────────────────────────────────────


class _RowChecks:
    """Collects the conditions on rows of one table."""

    def __init__(self, query: Query, table: Table, principal: Principal, row_ids: tuple[int, ...]) -> None:
        self.query = query
        self.table = table
        self.principal = principal
        self.item = row_namespace(query, table.name, table.columns, by_number(table, row_ids), None, table)
        self.found: list[logical.PolicyCheck] = []

    def add(self, command: str, *, using: bool = False, exists: bool = False) -> None:
        """The policies of a command; `using`: their USING also where they have a WITH CHECK; `exists`: of a row that is there."""
        policies = _policies(self.table, self.principal, command)

        def condition(policy: Policy) -> logical.Expression | None:
            text = policy.using if using or policy.check is None else policy.check
            return None if text is None else bind_condition(self.query, text)

        with _expanding(self.query.binding, self.table, self.item, self.query):
            alternatives = [bound for policy in policies.permissive if (bound := condition(policy)) is not None]
            if not alternatives:
                self.found.append(logical.PolicyCheck(condition=_FALSE, policy=None, exists=exists))
                return
            self.found.append(logical.PolicyCheck(condition=_any_of(alternatives), policy=None, exists=exists))
            for policy in sorted(policies.restrictive, key=lambda policy: policy.name):
                bound = condition(policy)
                if bound is not None:
                    self.found.append(logical.PolicyCheck(condition=bound, policy=policy.name, exists=exists))


def row_checks(
    query: Query, rights: RequiredRights, row_ids: tuple[int, ...], command: str
) -> tuple[logical.PolicyCheck, ...]:
    """What every row that an INSERT ("a") or UPDATE ("w") writes has to pass; asked when RETURNING is bound.

    Args:
        row_ids: column ids of the new row, by attribute number.
    """
    found = _secured(query.binding, rights)
    if found is None:
        return ()
    checks = _RowChecks(query, *found, row_ids)
    with _acting(query.binding, rights.acting_role):
        checks.add(command)
        if "r" in _letters(rights):
            checks.add("r", using=True)
    return tuple(checks.found)


def conflict_checks(
    query: Query, rights: RequiredRights, existing_ids: tuple[int, ...], row_ids: tuple[int, ...]
) -> tuple[tuple[logical.PolicyCheck, ...], tuple[logical.PolicyCheck, ...]]:
    """What ON CONFLICT DO UPDATE asks of (the row that is in the way, the row that it makes of it)."""
    commands = "wr" if "r" in _letters(rights) else "w"
    return existing_checks(query, rights, existing_ids, commands), row_checks(query, rights, row_ids, "w")


def existing_checks(
    query: Query, rights: RequiredRights, existing_ids: tuple[int, ...], commands: str
) -> tuple[logical.PolicyCheck, ...]:
    """What a row that is there has to pass, by the USING of the policies for these commands, or the statement fails."""
    found = _secured(query.binding, rights)
    if found is None:
        return ()
    existing = _RowChecks(query, *found, existing_ids)
    with _acting(query.binding, rights.acting_role):
        for command in commands:
            existing.add(command, using=True, exists=True)
    return tuple(existing.found)
