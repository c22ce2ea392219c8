"""GRANT and REVOKE on objects, following PostgreSQL's aclchk.c.

    named objects ─▶ Target (ACL and how to store it) ─▶ choose the grantor ─▶ update the ACL

A superuser grants as the owner. Otherwise the grantor is the nearest role, among the current role and those it inherits
from, that holds the most of the required grant options. The owner holds them all. A role that holds some privilege on
the object but no grant option gets a warning; a role that holds no privilege gets 42501.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from typing import NamedTuple

import msgspec

from frontend.access import memberships
from frontend.access.acl import (
    ALL_PRIVILEGES,
    GRANTABLE_PRIVILEGES,
    HISTORY,
    MAINTAIN,
    PUBLIC,
    Access,
    Acl,
    AclKind,
    Held,
    HistoryGrant,
    access_of,
    format_privileges,
    granted,
    options,
    parse_privileges,
    revoked,
)
from frontend.access.privileges import BuiltinKind, Principal, builtin_access, denied, object_kind
from frontend.builtin.installed_extensions import installed_functions
from frontend.builtin.procs import QUALIFIED_PROCS, all_procs
from frontend.errors import SqlError, unsupported
from frontend.settings.profiles import PROFILES, profile_of
from frontend.sql.binder.scopes import SYSTEM_COLUMNS
from frontend.sql.binder.types import Types
from frontend.sql.ddl import names
from frontend.sql.ddl.arguments.routine_names import KINDS, find_function
from frontend.sql.ddl.environment import DdlEnvironment, Steps, as_generator, executes
from frontend.sql.ddl.format_gate import NEWER_DDL_FORMAT
from frontend.sql.parser import ast
from frontend.sql.system_catalog import registry
from storage.catalog.objects import BuiltinAcl, Domain, Index, Routine, Schema, Sequence, Table, UserType, View

LABEL_CHARACTERS_MAX = 2**20
"""Bounds the time for decoding a security label, which cannot yield."""

PRIVILEGE_CODES = {
    "select": "r",
    "insert": "a",
    "update": "w",
    "delete": "d",
    "truncate": "D",
    "references": "x",
    "trigger": "t",
    "execute": "X",
    "usage": "U",
    "create": "C",
    "temporary": "T",
    "temp": "T",
    "connect": "c",
    "maintain": "m",
    "history": "H",
}
_NAMES = {letter: name.upper() for name, letter in reversed(PRIVILEGE_CODES.items())}
_KIND_WORDS: dict[AclKind, str] = {"table": "relation"}

BuiltinAcls = dict[tuple[BuiltinKind, int], BuiltinAcl]
"""A statement's new ACLs of built-in objects. Thousands may share the database's record, so it is written only once."""


class Target(NamedTuple):
    """An object whose ACL a GRANT or REVOKE changes.

    Attributes:
        access: The object's ACL and owner.
        kind: The object kind, used with `name` in messages.
        store: Callback that saves the new ACL.
        context: For a column, the ACL of its table. Privileges held there also count for the column.
        more: Privileges that the current role has on the object without an ACL entry, such as by pg_read_all_data.
    """

    access: Access
    kind: str
    name: str
    store: Callable[[Acl], None]
    context: Access | None = None
    more: frozenset[str] = frozenset()


class Change(NamedTuple):
    """The change that GRANT or REVOKE applies to each target. `letters` is None for ALL PRIVILEGES."""

    grant: bool
    grantees: tuple[int, ...]
    with_option: bool
    cascade: bool
    letters: frozenset[str] | None = None


@executes(ast.Grant)
@as_generator
def grant(environment: DdlEnvironment, node: ast.Grant) -> str:
    """Execute GRANT … ON … TO or REVOKE … ON … FROM."""
    if node.granted_by is not None:
        grantor = names.resolve_role(environment, node.granted_by)
        if grantor.oid != environment.context.role_oid:
            raise SqlError("0A000", "grantor must be current user")
    builtins: BuiltinAcls = {}
    targets = _targets(environment, node, builtins)
    change = Change(node.grant, grantees_of(environment, node), node.grant_option, node.cascade)
    if node.object_kind == "table":
        _on_relations(environment, node, change, builtins)
    else:
        for target in targets:
            apply(environment, target, change._replace(letters=_chosen(node, target.access.kind)))
    if builtins:
        database = environment.draft.catalog.database
        acls = {(each.kind, each.oid): each for each in database.builtin_acls} | builtins
        environment.draft.put(msgspec.structs.replace(database, builtin_acls=tuple(acls.values())))
    return "GRANT" if node.grant else "REVOKE"


@executes(ast.SecurityLabel)
def set_history_label(environment: DdlEnvironment, node: ast.SecurityLabel) -> Steps:
    """Execute SECURITY LABEL FOR boreal, which replaces a relation's HISTORY grants.

    Raises:
        SqlError: 42501 unless the role owns the relation; 22023 for an invalid label; 0LP01 for an impossible grant;
            54000 for a label of more than `LABEL_CHARACTERS_MAX`.
    """
    names.refuse_system_relation(environment, names.relation_name(node.names), "SECURITY LABEL")
    relation = names.require_relation(environment, names.relation_name(node.names))
    if relation.kind_name != node.kind:
        raise names.not_a(relation, node.kind)
    assert isinstance(relation, Table | View)
    names.require_owner(environment, relation)
    if len(node.text or "") > LABEL_CHARACTERS_MAX:
        raise SqlError("54000", f"a security label can have at most {LABEL_CHARACTERS_MAX} characters")
    try:
        grants = msgspec.json.decode(node.text or "[]", type=list[HistoryGrant])
    except msgspec.DecodeError as error:
        raise SqlError("22023", "invalid security label", detail=f"{error}.") from None
    by_grantor: dict[int, list[HistoryGrant]] = {}
    for each in grants:
        grantor = relation.owner if each.grantor is None else names.require_role(environment, each.grantor).oid
        by_grantor.setdefault(grantor, []).append(each)
    target, held = _relation(environment, relation), _held_by(environment.context.principal)
    acl = tuple([(to, by, rest) for to, by, text in target.access.acl if (rest := text.partition(HISTORY)[0])])
    grantors = [relation.owner]
    for grantor in grantors:  # The list grows by each role that receives the grant option.
        for each in by_grantor.pop(grantor, ()):
            grantee = PUBLIC if each.history == "public" else names.require_role(environment, each.history).oid
            acl = granted(target.access._replace(acl=acl), grantor, grantee, HISTORY, each.grantable, held)
            grantors += [grantee] * each.grantable
            yield []
    if by_grantor:
        raise SqlError("0LP01", "a grantor in the security label lacks the grant option for HISTORY")
    if acl != target.access.acl:
        target.store(acl)
    return "SECURITY LABEL"


def grantees_of(environment: DdlEnvironment, node: ast.Grant) -> tuple[int, ...]:
    """Return the OIDs of the roles that privileges are granted to or revoked from."""
    return tuple(
        [PUBLIC if role.kind == "public" else names.resolve_role(environment, role).oid for role in node.grantees]
    )


# ── privileges ──────────────────────────────────────────────────────────────────────────────────────────────────────


def named_codes(node: ast.Grant) -> frozenset[str] | None:
    """Return the codes of the privileges that are named without a column list, or None for ALL."""
    if not node.privileges:
        return None
    chosen = set()
    for privilege in node.privileges:
        if privilege.columns:
            continue
        chosen.add(_privilege_code(privilege.name))
    return frozenset(chosen)


def _privilege_code(name: str | None) -> str:
    letter = PRIVILEGE_CODES.get((name or "").lower())
    if letter is None:
        if (name or "").lower() in ("set", "alter system"):
            raise SqlError("0LP01", f"invalid privilege type {(name or '').upper()} for relation")
        raise SqlError("42601", f'unrecognized privilege type "{name}"')
    return letter


def require_possible(letters: Collection[str], allowed: str, what: str) -> None:
    """Raise 0LP01 if a privilege code is not in `allowed`. `what` names the object kind in the message."""
    for letter in format_privileges(letters):
        if letter not in allowed:
            raise SqlError("0LP01", f"invalid privilege type {_NAMES[letter]} for {what}")


def _chosen(node: ast.Grant, kind: AclKind) -> frozenset[str] | None:
    if any(privilege.columns for privilege in node.privileges):
        raise SqlError("0LP01", "column privileges are only valid for relations")
    letters = named_codes(node)
    require_possible(letters or (), ALL_PRIVILEGES[kind], _KIND_WORDS.get(kind, kind))
    return letters


# ── one target ──────────────────────────────────────────────────────────────────────────────────────────────────────


def apply(environment: DdlEnvironment, target: Target, change: Change) -> None:
    """Apply the change to one ACL, limited to the privileges that the current role may grant or revoke.

    Raises:
        SqlError: 42501 if the current role holds no privilege on the object.
    """
    context = environment.context
    principal, access = context.principal, target.access
    every = GRANTABLE_PRIVILEGES[access.kind]
    wanted = all_codes(environment, access.kind, is_grant=change.grant) if change.letters is None else change.letters

    # The change is recorded under the role, among those that the current one can act as, with the most grant options.
    visible = access if target.context is None else access._replace(acl=target.context.acl + access.acl)
    grantor, held = best_grantor(principal, visible, change.letters or ALL_PRIVILEGES[access.kind])
    held &= options(wanted)
    if not held and not (Principal(principal.catalog, grantor).held(visible) | target.more) & _with_options(every):
        raise denied(target.kind, target.name)

    # A role with some privilege on the object only gets a warning for those that it cannot grant. With ALL PRIVILEGES
    # (`letters` is None), the warning comes only if it can grant none.
    possible = frozenset([letter for letter in wanted if letter + "*" in held])
    if not possible or (change.letters is not None and possible != wanted):
        how = "granted" if change.grant else "revoked"
        what = f'"{target.name}"' if access.kind != "column" else f"column {target.name}"
        text = f"no privileges {'were' if change.grant else 'could be'} {how} for {what}"
        if possible:
            text = f"not all privileges {'were' if change.grant else 'could be'} {how} for {what}"
        context.notice("01007" if change.grant else "01006", text, severity="WARNING")

    acl = access.acl
    for grantee in change.grantees:
        now = access._replace(acl=acl)
        if change.grant:
            # The owner has MAINTAIN anyway, and GRANT ALL must leave its default ACL as it is.
            codes = possible - {MAINTAIN} if change.letters is None and grantee == access.owner else possible
            acl = granted(now, grantor, grantee, codes, change.with_option, _held_by(principal))
        else:
            acl = revoked(now, grantor, grantee, possible, change.with_option, change.cascade, _held_by(principal))
    if acl != access.acl:
        target.store(acl)


def all_codes(environment: DdlEnvironment, kind: AclKind, *, is_grant: bool) -> frozenset[str]:
    """Return the one-letter ACL codes that ALL PRIVILEGES stands for on this kind of object.

    GRANT ALL omits Boreal's own HISTORY privilege, and REVOKE ALL includes it. GRANT ALL also omits MAINTAIN
    in the profiles for DSQL, which does not have it, and while a node of an earlier release could not read it.
    """
    if not is_grant:
        return frozenset(GRANTABLE_PRIVILEGES[kind])
    is_postgres = profile_of(environment.context) is PROFILES["postgres"]
    has_maintain = kind == "table" and is_postgres and environment.draft.is_readable(NEWER_DDL_FORMAT)
    return frozenset(ALL_PRIVILEGES[kind] + MAINTAIN * has_maintain)


def _with_options(letters: str) -> frozenset[str]:
    return options(letters).union(letters)


def _held_by(principal: Principal) -> Held:
    return lambda role, access: Principal(principal.catalog, role).held(access)


def best_grantor(principal: Principal, access: Access, letters: Collection[str]) -> tuple[int, frozenset[str]]:
    """Return (OID of the role to record as grantor, the grant options that this role holds)."""
    every = options(GRANTABLE_PRIVILEGES[access.kind])
    if principal.is_superuser:
        return access.owner, every
    links = memberships.memberships_of(principal.catalog, principal.role, "inherit")
    held = dict.fromkeys([principal.role, *[each.role for _, each in links if each.inherit]], frozenset[str]())
    for role, codes in (access.owner, every), *[(to, parse_privileges(text)) for to, _, text in access.acl]:
        if role in held:
            held[role] |= codes & every
    return max(held.items(), key=lambda each: len(each[1] & options(letters)))


# ── relations and their columns ─────────────────────────────────────────────────────────────────────────────────────


def _on_relations(environment: DdlEnvironment, node: ast.Grant, change: Change, builtins: BuiltinAcls) -> None:
    """Apply GRANT or REVOKE ON TABLE to relations and their columns. Sequences are also accepted."""
    letters = named_codes(node)
    for oid, is_builtin in _relations(environment, node):
        if is_builtin:
            if any(privilege.columns for privilege in node.privileges):
                raise unsupported("privileges on columns of system relations")
            require_possible(letters or (), ALL_PRIVILEGES["table"] + MAINTAIN, "table")
            apply(environment, _builtin(environment, builtins, "relation", oid), change._replace(letters=letters))
            continue
        relation = environment.draft.catalog.objects[oid]
        assert isinstance(relation, Table | View | Sequence)
        on_this = letters
        if isinstance(relation, Sequence):
            if letters is not None and not letters <= frozenset(ALL_PRIVILEGES["sequence"]):
                message = f'sequence "{relation.name}" only supports USAGE, SELECT, and UPDATE privileges'
                environment.context.notice("0LP01", message, severity="WARNING")
                on_this = letters & frozenset(ALL_PRIVILEGES["sequence"])
        else:
            require_possible(letters or (), GRANTABLE_PRIVILEGES["table"], "table")
        if on_this is None or on_this:
            apply(environment, _relation(environment, relation), change._replace(letters=on_this))
        if isinstance(relation, Table | View):
            _on_columns(environment, node, relation, change, on_this)


def _on_columns(
    environment: DdlEnvironment,
    node: ast.Grant,
    relation: Table | View,
    change: Change,
    on_whole: frozenset[str] | None,
) -> None:
    wanted: dict[int, set[str]] = {}
    every = frozenset(ALL_PRIVILEGES["column"])
    if not change.grant:
        # Revoking a privilege on a relation also revokes it on the columns.
        implied = every if on_whole is None else every & on_whole
        if implied:
            wanted = {column.number: set(implied) for column in relation.columns if not column.dropped}
    for privilege in node.privileges:
        letters = every if privilege.name is None else {_privilege_code(privilege.name)}
        if privilege.columns:
            require_possible(letters, ALL_PRIVILEGES["column"], "column")
        for name in privilege.columns:
            if name in SYSTEM_COLUMNS and isinstance(relation, Table):
                raise unsupported(f'a privilege on the system column "{name}"')
            column = names.require_column(relation, name)
            wanted.setdefault(column.number, set()).update(letters)
    for number, chosen in sorted(wanted.items()):
        letters_here = None if chosen == every else frozenset(chosen)
        apply(environment, _column(environment, relation.oid, number), change._replace(letters=letters_here))


def _relation(environment: DdlEnvironment, item: Table | View | Sequence | Schema | UserType | Routine) -> Target:
    def store(acl: Acl) -> None:
        now = environment.draft.catalog.objects[item.oid]
        environment.draft.put(msgspec.structs.replace(now, acl=acl))

    principal = environment.context.principal
    if isinstance(item, UserType | Routine):
        more = frozenset[str]()
    else:
        more = (
            principal.schema_privileges(item.oid) if isinstance(item, Schema) else principal.relation_privileges(item)
        )
    return Target(access_of(item), object_kind(item), item.name, store, more=more)


def _column(environment: DdlEnvironment, oid: int, number: int) -> Target:
    relation = environment.draft.catalog.objects[oid]
    assert isinstance(relation, Table | View)
    column = relation.columns[number - 1]

    def store(acl: Acl) -> None:
        now = environment.draft.catalog.objects[oid]
        assert isinstance(now, Table | View)
        columns = list(now.columns)
        columns[number - 1] = msgspec.structs.replace(columns[number - 1], acl=acl or None)
        environment.draft.put(msgspec.structs.replace(now, columns=tuple(columns)))

    name = f'"{column.name}" of relation "{relation.name}"'
    access = Access("column", relation.owner, column.acl or ())
    more = environment.context.principal.relation_privileges(relation)
    return Target(access, "column", name, store, access_of(relation), more)


# ── finding objects ─────────────────────────────────────────────────────────────────────────────────────────────────


def _targets(environment: DdlEnvironment, node: ast.Grant, builtins: BuiltinAcls) -> list[Target]:
    """Return the statement's targets. For ON TABLE return none: `_on_relations` handles those with columns."""
    match node.object_kind:
        case "table":
            for _ in _relations(environment, node):
                pass  # Report unknown names before any other error.
            return []
        case "sequence":
            found = []
            for oid, is_builtin in _relations(environment, node):
                item = environment.draft.catalog.objects.get(oid)
                if is_builtin or not isinstance(item, Sequence):
                    name = registry.find_by_oid(oid).name if item is None else item.name  # type: ignore[union-attr]
                    raise SqlError("42809", f'"{name}" is not a sequence')
                found.append(_relation(environment, item))
            return found
        case "schema":
            return [_schema(environment, builtins, parts[-1]) for parts in node.objects]
        case "large object":
            return [_large_object(environment, number) for (number,) in node.objects]
        case "database":
            return [_database(environment, parts[-1]) for parts in node.objects]
        case "function" | "procedure" | "routine":
            if node.all_in_schema:
                return _routines_in_schemas(environment, node, builtins)
            return [_function(environment, builtins, node.object_kind, function) for function in node.functions]
        case "type" | "domain":
            return [_type(environment, builtins, parts, domain=node.object_kind == "domain") for parts in node.objects]
    raise unsupported(f"{'GRANT' if node.grant else 'REVOKE'} ON {node.object_kind.upper()}")


def _routines_in_schemas(environment: DdlEnvironment, node: ast.Grant, builtins: BuiltinAcls) -> list[Target]:
    """Return the targets of ALL FUNCTIONS, PROCEDURES or ROUTINES IN SCHEMA."""
    schemas, kinds = _schemas(environment, node), KINDS[node.object_kind]
    catalog = environment.draft.catalog

    # The functions of extensions and the built-in ones have no records, so their ACLs are kept in `builtins`.
    procs = [(extension.schema, proc) for extension, proc in installed_functions(catalog)]
    for proc in (*all_procs(), *QUALIFIED_PROCS):
        procs.append((registry.SYSTEM_SCHEMAS[proc.name.rpartition(".")[0] or "pg_catalog"], proc))
    chosen = [each for each in catalog.all_members(Routine) if each.schema in schemas and each.kind in kinds]
    return [_relation(environment, each) for each in chosen] + [
        _builtin(environment, builtins, "function", proc.oid, proc.name.rpartition(".")[2])
        for schema, proc in procs
        if schema in schemas and proc.kind in kinds
    ]


def _schemas(environment: DdlEnvironment, node: ast.Grant) -> set[int]:
    """Return the OIDs of the schemas in ALL … IN SCHEMA. Raise 42501 unless the role has USAGE on each."""
    found = set()
    for *_, name in node.objects:
        found.add(oid := registry.SYSTEM_SCHEMAS.get(name) or names.find_schema(environment, name).oid)
        if "U" not in environment.context.principal.schema_privileges(oid):
            raise denied("schema", name)
    return found


def _relations(environment: DdlEnvironment, node: ast.Grant) -> Iterator[tuple[int, bool]]:
    """Yield (OID, whether it is a system relation) for each relation that the statement names."""
    # In ALL TABLES IN SCHEMA, views count as tables.
    if node.all_in_schema:
        kinds = (Sequence,) if node.object_kind == "sequence" else (Table, View)
        schemas = _schemas(environment, node)
        for item in list(environment.draft.catalog.objects.values()):
            if isinstance(item, kinds) and item.schema in schemas:
                yield item.oid, False
        for each in registry.all_relations() if node.object_kind == "table" else ():
            if registry.SYSTEM_SCHEMAS[each.schema] in schemas:
                yield each.oid, True
        return

    # System relations are not in the catalog, so each schema of the search path is tried in both places.
    for parts in node.objects:
        name = names.relation_name(parts)
        for schema_name in (name.schema,) if name.schema is not None else environment.context.search_path:
            system = registry.find(schema_name, name.name)
            if system is not None:
                yield system.oid, True
                break
            place = environment.draft.catalog.schema(schema_name)
            if place is not None and environment.draft.catalog.relation(place.oid, name.name) is not None:
                relation = names.require_relation(environment, name)
                if isinstance(relation, Index):
                    raise SqlError("42809", f'"{relation.name}" is an index')
                yield relation.oid, False
                break
        else:
            names.require_relation(environment, name)  # Raises the error for a missing relation.


def _builtin(environment: DdlEnvironment, builtins: BuiltinAcls, kind: BuiltinKind, oid: int, name: str = "") -> Target:
    """Return the target for a built-in object, whose ACL is stored in the database's catalog record."""
    more: frozenset[str] = frozenset()
    if kind == "relation":
        system = registry.find_by_oid(oid)
        assert system is not None
        name = system.name
        more = environment.context.principal.builtin_relation_privileges(oid)

    def store(acl: Acl) -> None:
        builtins[kind, oid] = BuiltinAcl(kind, oid, acl)

    access = builtin_access(environment.draft.catalog, kind, oid)
    return Target(access, "table" if kind == "relation" else kind, name, store, more=more)


def _schema(environment: DdlEnvironment, builtins: BuiltinAcls, name: str) -> Target:
    found = environment.draft.catalog.schema(name)
    if found is None and name in registry.SYSTEM_SCHEMAS:
        return _builtin(environment, builtins, "schema", registry.SYSTEM_SCHEMAS[name], name)
    return _relation(environment, names.find_schema(environment, name))


def _large_object(environment: DdlEnvironment, number: str) -> Target:
    item = names.find_large_object(environment, number)

    def store(acl: Acl) -> None:
        names.large_objects(environment).put(msgspec.structs.replace(item, acl=acl))

    return Target(item.access, "large object", f"large object {item.oid}", store)


def _database(environment: DdlEnvironment, name: str) -> Target:
    database = names.find_database(environment, name)

    def store(acl: Acl) -> None:
        environment.draft.put(msgspec.structs.replace(names.find_database(environment, name), acl=acl))

    return Target(access_of(database), "database", name, store)


def _function(
    environment: DdlEnvironment, builtins: BuiltinAcls, kind: str, signature: ast.FunctionSignature
) -> Target:
    proc = find_function(environment, kind, signature)
    routine = environment.draft.catalog.objects.get(proc.oid)
    if isinstance(routine, Routine):
        return _relation(environment, routine)
    return _builtin(environment, builtins, "function", proc.oid, proc.name)


def _type(environment: DdlEnvironment, builtins: BuiltinAcls, parts: list[str], *, domain: bool = False) -> Target:

    types = Types(environment.draft.catalog)
    oid, _ = types.resolve(ast.TypeName(names=parts), environment.context.search_path)
    made = environment.draft.catalog.user_type(oid)
    if domain and not isinstance(made, Domain):
        raise SqlError("42809", f'"{types.fact(oid).name}" is not a domain')
    if made is not None:
        if made.oid != oid:
            raise SqlError(
                "0LP01", "cannot set privileges of array types", hint="Set the privileges of the element type instead."
            )
        return _relation(environment, made)
    if types.row_relation(oid) is not None:
        raise unsupported("privileges on row types", hint="Any role with USAGE on the schema can use its row types.")
    return _builtin(environment, builtins, "type", oid, types.name(oid))
