"""CREATE DOMAIN and ALTER DOMAIN.

A domain's constraints are stored in its catalog record and compiled by `frontend/sql/compiler/domains.py`. A new
constraint is validated against every column of the domain and of domains based on it. A statement planned earlier
depends on the old version of the domain and gets a schema conflict (OC001).
"""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from frontend.errors import SqlError, unsupported
from frontend.locks.modes import DDL_SHARE
from frontend.sql.binder.stored_expressions import bind_expression
from frontend.sql.binder.types import POLYMORPHIC, Types
from frontend.sql.compiler.domains import constraint_test, domains_of, value_row
from frontend.sql.ddl import names
from frontend.sql.ddl.environment import DdlEnvironment, Steps, Work, executes
from frontend.sql.ddl.grants.default_privileges import initial_acl
from frontend.sql.ddl.kinds import ObjectKind, implements
from frontend.sql.ddl.stored import expressions
from frontend.sql.ddl.stored.canonical import Word, canonical_text
from frontend.sql.ddl.table_parts import table_rewrite
from frontend.sql.ddl.table_parts.columns import refuse_unstorable, require_usage, resolve_collation
from frontend.sql.ddl.types.composites import types_in
from frontend.sql.ddl.types.user_types import require_free_name, require_type
from frontend.sql.parser import ast
from frontend.sql.parser.ast import Expression
from frontend.sql.system_catalog import registry
from storage.catalog import type_oids
from storage.catalog.objects import Column, Constraint, Domain, Table, is_temporary


@executes(ast.CreateDomain)
def create_domain(environment: DdlEnvironment, node: ast.CreateDomain) -> Steps:
    """Execute CREATE DOMAIN."""
    yield from ()
    draft, types = environment.draft, Types(environment.draft.catalog)
    name = names.relation_name(node.names)
    schema = names.creation_schema(environment, name)
    require_free_name(environment, schema.oid, name.name)
    base, typmod = types.resolve(node.type, environment.context.search_path)
    fact = types.fact(base)
    if fact.kind == "p" or base in POLYMORPHIC:
        raise SqlError("42804", f'"{types.name(base)}" is not a valid base type for a domain')
    refuse_unstorable(types, base, node.type.position)
    require_usage(environment, types, base)
    try:
        oid = draft.new_type_oid(base)
    except KeyError:
        raise unsupported(f"a domain over type {types.name(base)}") from None
    owner = names.current_role_oid(environment)
    domain = Domain(
        oid=oid,
        name=name.name,
        schema=schema.oid,
        owner=owner,
        acl=initial_acl(draft.catalog, "T", owner, schema.oid),
        type=base,
        typmod=typmod,
        collation=resolve_collation(environment, base, node.collation),
    )
    draft.put(domain)
    draft.rely_on(schema.oid, type_oids.element_of(base) or base)
    draft.put(with_constraints(environment, domain, node.constraints))
    return "CREATE DOMAIN"


def with_constraints(environment: DdlEnvironment, domain: Domain, constraints: list[ast.Constraint]) -> Domain:
    """Return the domain with the constraints and the default of CREATE DOMAIN."""
    nullable = None
    has_default = False

    # The grammar is that of a column's constraints, of which a domain can have only NOT NULL, DEFAULT and CHECK.
    for constraint in constraints:
        if constraint.enforced is not None:
            raise SqlError("42P17", "specifying constraint enforceability not supported for domains")
        match constraint.kind:
            case "null" | "not null":
                wanted = constraint.kind == "null"
                if nullable not in (None, wanted):
                    raise SqlError("42601", "conflicting NULL/NOT NULL constraints")
                if constraint.no_inherit:
                    raise SqlError("42P17", "not-null constraints for domains cannot be marked NO INHERIT")
                nullable = wanted
                domain = msgspec.structs.replace(domain, not_null=not wanted, not_null_name=constraint.name)
            case "default":
                if has_default:
                    raise SqlError("42601", "multiple default expressions")
                has_default = True
                domain = msgspec.structs.replace(
                    domain, default=_default_text(environment, domain, constraint.expression)
                )
            case "check":
                if constraint.no_inherit:
                    raise SqlError("42P17", "check constraints for domains cannot be marked NO INHERIT")
                domain = _with_check(environment, domain, constraint)
            case "unique" | "primary key" | "exclusion" | "foreign key":
                raise SqlError("42601", f"{constraint.kind} constraints not possible for domains")
            case _:
                raise SqlError("0A000", "specifying GENERATED not supported for domains")
    return domain


def _default_text(environment: DdlEnvironment, domain: Domain, node: Expression | None) -> str | None:
    if node is None:
        return None
    column = Column(number=1, name=domain.name, type=domain.type, typmod=domain.typmod, collation=domain.collation)
    bound = expressions.bind_default(environment, node, column)
    return None if bound.is_null else bound.text


def _with_check(environment: DdlEnvironment, domain: Domain, node: ast.Constraint) -> Domain:
    assert node.expression is not None
    catalog, context = environment.draft.catalog, environment.context
    taken = {constraint.name for constraint in domain.constraints}
    if node.name in taken:
        raise SqlError("42710", f'constraint "{node.name}" for domain "{domain.name}" already exists')
    bound = bind_expression(
        node.expression, catalog, context.search_path, context, "CHECK", table=value_row(domain), system=registry
    )
    text = canonical_text(bound.expression, {1: Word("VALUE")}, catalog, node.expression, context.search_path)
    constraint = Constraint(
        oid=environment.draft.new_oid(),
        name=node.name or names.choose_name(domain.name, None, "check", taken.__contains__),
        kind="c",
        expression=text,
        validated=not node.not_valid,
    )
    ordered = sorted((*domain.constraints, constraint), key=lambda item: item.name)
    return msgspec.structs.replace(domain, constraints=tuple(ordered))


def require_domain(environment: DdlEnvironment, parts: list[str]) -> Domain:
    """Return the domain with this name.

    Raises:
        SqlError: 42809 if the type is not a domain, 42501 if the current role does not own it.
    """
    found = require_type(environment, parts, "domain")
    assert isinstance(found, Domain)
    names.require_owner(environment, found)
    return found


def _names_not_null(domain: Domain, name: str, *, is_generated_too: bool = True) -> bool:
    """Check whether `name` is that of the domain's NOT NULL constraint, like `not_null.column_named` for a table."""
    generated = names.object_name(domain.name, None, "not_null") if is_generated_too else None
    is_hidden = any(constraint.name == name for constraint in domain.constraints)
    return domain.not_null and name == (domain.not_null_name or generated) and not is_hidden


def with_comment(domain: Domain, name: str, text: str | None) -> Domain:
    """Return the domain with a comment set on constraint `name`. Raise 42704 if there is none."""
    if _names_not_null(domain, name):
        return msgspec.structs.replace(domain, not_null_comment=text)
    if all(constraint.name != name for constraint in domain.constraints):
        raise SqlError("42704", f'constraint "{name}" for domain {domain.name} does not exist')
    constraints = [
        msgspec.structs.replace(constraint, comment=text) if constraint.name == name else constraint
        for constraint in domain.constraints
    ]
    return msgspec.structs.replace(domain, constraints=tuple(constraints))


@executes(ast.AlterDomain)
def alter_domain(environment: DdlEnvironment, node: ast.AlterDomain) -> Steps:
    """Execute ALTER DOMAIN, except for RENAME TO, OWNER TO and SET SCHEMA."""
    domain = require_domain(environment, node.names)
    put = environment.draft.put
    action = node.action
    is_on_not_null = _names_not_null(domain, node.constraint_name or "", is_generated_too=not node.if_exists)
    match "drop not null" if action == "drop constraint" and is_on_not_null else action:
        case "rename constraint" if is_on_not_null:
            put(msgspec.structs.replace(domain, not_null_name=node.new_name))
        case "set default" | "drop default":
            put(msgspec.structs.replace(domain, default=_default_text(environment, domain, node.expression)))
        case "drop not null":
            put(msgspec.structs.replace(domain, not_null=False, not_null_name=None, not_null_comment=None))
        case "set not null":
            name = domain.not_null_name if node.constraint is None or domain.not_null else node.constraint.name
            changed = msgspec.structs.replace(domain, not_null=True, not_null_name=name)
            put(changed)
            yield from _validate(environment, changed, None)
        case "add constraint":
            assert node.constraint is not None
            assert node.constraint.kind == "check"  # The grammar accepts no other kind.
            changed = _with_check(environment, domain, node.constraint)
            put(changed)
            if not node.constraint.not_valid:
                (added,) = [each for each in changed.constraints if each not in domain.constraints]
                yield from _validate(environment, changed, added)
        case _:
            yield from _alter_constraint(environment, domain, node)
    return "ALTER DOMAIN"


def _alter_constraint(environment: DdlEnvironment, domain: Domain, node: ast.AlterDomain) -> Work:
    """Execute DROP, VALIDATE or RENAME CONSTRAINT on a domain."""
    name = node.constraint_name
    found = next((constraint for constraint in domain.constraints if constraint.name == name), None)
    if found is None:
        message = f'constraint "{name}" of domain "{domain.name}" does not exist'
        names.report_missing(environment, "42704", message, skips=node.if_exists)
        return
    others = [constraint for constraint in domain.constraints if constraint is not found]
    if node.action == "rename constraint":
        if any(constraint.name == node.new_name for constraint in others):
            raise SqlError("42710", f'constraint "{node.new_name}" for domain {domain.name} already exists')
        others.append(msgspec.structs.replace(found, name=node.new_name))
    elif node.action == "validate constraint":
        others.append(msgspec.structs.replace(found, validated=True))
    ordered = tuple(sorted(others, key=lambda constraint: constraint.name))
    changed = msgspec.structs.replace(domain, constraints=ordered)
    environment.draft.put(changed)
    if node.action == "validate constraint":
        yield from _validate(environment, changed, found)


def _columns_of(environment: DdlEnvironment, domain: Domain) -> Iterator[tuple[Table, Column]]:
    """Yield (table, column) for each column whose type is the domain or a domain based on it.

    Raises:
        SqlError: 0A000 if a column contains the domain inside an array, range or composite type.
    """
    catalog = environment.draft.catalog
    for table in catalog.all_of(Table):
        for column in table.columns:
            if column.dropped or domain.oid not in types_in(catalog, [column.type]):
                continue
            if all(found.oid != domain.oid for found in domains_of(catalog, column.type)):
                used = f"{table.name}.{column.name}"
                raise SqlError("0A000", f'cannot alter type "{domain.name}" because column "{used}" uses it')
            yield table, column


def _validate(environment: DdlEnvironment, domain: Domain, check: Constraint | None) -> Work:
    """Raise 23514 if a stored value violates `check`. If `check` is None, raise 23502 if a stored value is NULL."""
    if domain.oid in types_in(environment.draft.catalog, environment.types_in_other_sessions()):
        raise SqlError("0A000", "cannot access temporary tables of other sessions")
    test = check and constraint_test(domain, check, environment.context)
    columns = list(_columns_of(environment, domain))
    environment.lock_tables([table for table, _ in columns], DDL_SHARE)
    checks = environment.transaction.schema_checks
    assert checks is not None
    # A writer that only copies values of the domain does not check them, so its plan does not depend on the domain.
    checks.changed.update([table.oid for table, _ in columns if not is_temporary(table.oid)])
    for table, column in columns:
        for chunk in table_rewrite.table_rows(environment, table):
            for _, row in chunk:
                value = row[column.number - 1]
                if not (test(value) if test else value is not None):
                    what = "values that violate the new constraint" if check else "null values"
                    message = f'column "{column.name}" of table "{table.name}" contains {what}'
                    sqlstate = "23514" if check else "23502"
                    raise names.table_error(environment, table, sqlstate, message, column=column.name)
            yield []


@implements("domain constraint")
class _DomainConstraints(ObjectKind):
    def comment(self, environment: DdlEnvironment, node: ast.Comment) -> None:
        domain = require_domain(environment, node.names[:-1])
        environment.draft.put(with_comment(domain, node.names[-1], node.text))
