"""Row-level security: selects the policies that apply to a statement and binds their conditions into its plan.

    reading   TableSource.build ──barrier──▶ a Filter below the statement's own conditions (`logical.Filter.security`)
    writing   INSERT, UPDATE    ──row_checks▶ conditions that each new row must pass before its constraints (42501)

The policies are those of the role that reads or writes the relation (`frontend.sql.plan.required_privileges`).
Superusers and roles with BYPASSRLS are exempt, as are owners unless the table has FORCE ROW LEVEL SECURITY. Each plan
belongs to one role and contains only the policies selected for it.

A policy's USING applies to existing rows. Its WITH CHECK, or USING if it has none, applies to new rows. At least one
permissive policy and all restrictive policies must pass, so without a permissive policy no row passes. As in PostgreSQL
(rowsecurity.c), a statement that also needs the SELECT privilege (for WHERE or RETURNING) is subject to the SELECT
policies too.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, NamedTuple

from frontend.access.privileges import Principal, is_secured
from frontend.errors import SqlError
from frontend.sql.binder.coercion import to_boolean
from frontend.sql.binder.expressions import bind
from frontend.sql.binder.scopes import NamespaceItem, RowSource, ScopeColumn
from frontend.sql.binder.stored_expressions import row_namespace
from frontend.sql.binder.write_targets import by_number
from frontend.sql.plan import logical
from frontend.sql.plan.walk import conjunction
from frontend.types import oids
from storage.catalog.objects import Policy, Table
from storage.catalog.references import SEPARATOR, Definition, joined

if TYPE_CHECKING:
    from frontend.sql.binder.scopes import TableSource
    from frontend.sql.binder.statement import Query, StatementBinding
    from frontend.sql.plan.required_privileges import RequiredPrivileges

_FALSE = logical.Constant(type=oids.BOOL, value=False)


class _Policies(NamedTuple):
    """The policies of a table for one command and one role."""

    permissive: tuple[Policy, ...]
    restrictive: tuple[Policy, ...]


def _secured(binding: StatementBinding, privileges: RequiredPrivileges) -> tuple[Table, Principal] | None:
    """Return (current table record, principal subject to its policies), or None if no policies apply.

    Raises 42501 if policies apply but the `row_security` setting is off.
    """
    relation = privileges.relation
    if not binding.row_security or not isinstance(relation, Table):
        return None
    authority = binding.principal.catalog
    now = authority.objects.get(relation.oid, relation)
    if not isinstance(now, Table) or not now.row_security:
        return None
    principal = binding.principal if privileges.acting_role is None else Principal(authority, privileges.acting_role)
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


def require_all_rows(binding: StatementBinding, privileges: RequiredPrivileges) -> None:
    """Raise 42501 if the policies of a table may hide some of its rows from the acting role."""
    if (found := _secured(binding, privileges)) is not None:
        raise SqlError("42501", f'row-level security of table "{found[0].name}" hides the keys of its rows')


def _policies(table: Table, principal: Principal, command: str) -> _Policies:
    mine = [
        policy
        for policy in table.policies
        if policy.command in ("*", command)
        and any(role == 0 or principal.has_privileges_of(role) for role in policy.roles)
    ]
    return _Policies(
        tuple([policy for policy in mine if policy.permissive]),
        tuple([policy for policy in mine if not policy.permissive]),
    )


@contextmanager
def _expanding(binding: StatementBinding, table: Table, item: NamespaceItem, query: Query) -> Iterator[None]:
    """Set up the scope for binding a table's policies over one row. Raise 42P17 on recursion."""
    if table.oid in binding.securing:
        raise SqlError("42P17", f'infinite recursion detected in policy for relation "{table.name}"')
    binding.securing.append(table.oid)
    try:
        with binding.inside_view(table.name), query.seeing_only(item), query.clause("POLICY"):
            yield
    finally:
        binding.securing.pop()


@contextmanager
def _acting(binding: StatementBinding, role: int | None) -> Iterator[None]:
    before, binding.acting_role = binding.acting_role, role
    try:
        yield
    finally:
        binding.acting_role = before


def bind_condition(query: Query, table: Table, policy: Policy, stored: str) -> logical.Expression:
    """Bind a condition of a current policy of `table` against the row in the query's namespace."""
    binding = query.binding
    context = binding.context
    if SEPARATOR not in stored and context.catalog is not context.authority:
        from frontend.sql.binder.references import known_references

        definition = Definition("policy", policy.oid, stored, table.oid)
        stored = joined(stored, known_references(context.authority, binding.system, context, table, definition))
    return to_boolean(binding, bind(query, binding.stored_expression(stored)), "POLICY")


def _any_of(conditions: Sequence[logical.Expression]) -> logical.Expression:
    if len(conditions) == 1:
        return conditions[0]
    return logical.BooleanOperation(type=oids.BOOL, operator="or", arguments=tuple(conditions))


# ── existing rows ───────────────────────────────────────────────────────────────────────────────────────────────────


def barrier(source: TableSource) -> logical.Expression | None:
    """Return the condition to evaluate before any of the statement's own, or None if there is none.

    It combines the table's policies with the condition of a security barrier view that the statement writes through.
    """
    return conjunction([part for part in (policy_condition(source), source.restriction) if part is not None])


def policy_condition(source: TableSource) -> logical.Expression | None:
    """Return the row-level security condition that a row must pass to be read, changed or locked.

    Return None if no policies restrict the statement's access to the table. Call this only after the whole query level
    is bound, when the required privileges are known.
    """
    privileges, query = source.privileges, source.query
    binding = query.binding
    found = None if privileges is None else _secured(binding, privileges)
    if privileges is None or found is None:
        return None
    table, principal = found
    privilege_codes = privileges.needed()
    columns = [
        ScopeColumn(column.name, column.type, column.typmod, source, column.number)
        for column in source.table.columns
        if not column.dropped
    ]
    parts: list[logical.Expression] = []
    item = NamespaceItem(source.table.name, columns, source, relation_oid=table.oid)
    with _acting(binding, privileges.acting_role), _expanding(binding, table, item, query):
        for command in ("w", "d", "r"):
            if command not in privilege_codes:
                continue
            policies = _policies(table, principal, command)
            alternatives = [
                bind_condition(query, table, item, item.using) for item in policies.permissive if item.using is not None
            ]
            if not alternatives:
                parts = [_FALSE]
                break
            parts += [
                bind_condition(query, table, item, item.using)
                for item in policies.restrictive
                if item.using is not None
            ]
            parts.append(_any_of(alternatives))
    return conjunction(parts)


# ── new rows ────────────────────────────────────────────────────────────────────────────────────────────────────────


class _RowChecks:
    """Collects the policy checks for the rows of one table. Unless `is_insert`, they can be in its children."""

    def __init__(
        self, query: Query, table: Table, principal: Principal, row_ids: tuple[int, ...], is_insert: bool = False
    ) -> None:
        self.query = query
        self.table = table
        self.principal = principal
        then = query.binding.catalog.table(table.oid)
        self.item = row_namespace(query, then.name, then.columns, by_number(then, row_ids), None, then)
        if then.children and not is_insert and isinstance(self.item.source, RowSource):
            self.item.source.is_partitioned = True
        self.found: list[logical.PolicyCheck] = []

    def add(self, command: str, *, using: bool = False, exists: bool = False) -> None:
        """Add the checks of the policies for `command`.

        Args:
            using: Use each policy's USING condition even if it has a WITH CHECK.
            exists: Whether the checks apply to an existing row instead of a new one.
        """
        policies = _policies(self.table, self.principal, command)

        def condition(policy: Policy) -> logical.Expression | None:
            text = policy.using if using or policy.check is None else policy.check
            return None if text is None else bind_condition(self.query, self.table, policy, text)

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
    query: Query, privileges: RequiredPrivileges, row_ids: tuple[int, ...], command: str
) -> tuple[logical.PolicyCheck, ...]:
    """Return the policy checks for each row that an INSERT ("a") or UPDATE ("w") writes.

    Call this only after RETURNING is bound.

    Args:
        row_ids: The column ids of the new row, in attribute order.
    """
    found = _secured(query.binding, privileges)
    if found is None:
        return ()
    checks = _RowChecks(query, *found, row_ids, command == "a")
    with _acting(query.binding, privileges.acting_role):
        checks.add(command)
        if "r" in privileges.needed():
            checks.add("r", using=True)
    return tuple(checks.found)


def conflict_checks(
    query: Query, privileges: RequiredPrivileges, existing_ids: tuple[int, ...], row_ids: tuple[int, ...]
) -> tuple[tuple[logical.PolicyCheck, ...], tuple[logical.PolicyCheck, ...]]:
    """Return the policy checks of ON CONFLICT DO UPDATE as (for the existing row, for the updated row)."""
    commands = "wr" if "r" in privileges.needed() else "w"
    return existing_checks(query, privileges, existing_ids, commands), row_checks(query, privileges, row_ids, "w")


def existing_checks(
    query: Query, privileges: RequiredPrivileges, existing_ids: tuple[int, ...], commands: str
) -> tuple[logical.PolicyCheck, ...]:
    """Return the USING checks of the row-level security policies, to be applied to an existing row.

    A row that fails one of these checks makes the statement fail.

    Args:
        existing_ids: The column ids of the row, in attribute order.
        commands: The commands whose policies to check: any of "r" (SELECT), "w" (UPDATE) and "d" (DELETE).
    """
    found = _secured(query.binding, privileges)
    if found is None:
        return ()
    existing = _RowChecks(query, *found, existing_ids)
    with _acting(query.binding, privileges.acting_role):
        for command in commands:
            existing.add(command, using=True, exists=True)
    return tuple(existing.found)
