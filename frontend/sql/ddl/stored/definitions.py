"""Gives stored definitions their references (`storage.catalog.references`), at the end of each DDL statement.

The DDL modules store plain text with qualified names, or copy another object's definition. They need not know about
references, and a rename needs no code for the definitions that use the object.

Definitions without references come from an earlier release. One gets its references when a statement changes what its
names would mean.

A statement that changes a relation or type also binds the definitions that use it, before and after the change. If one
would mean something else, it is stored again in the current form. If that does not help, the statement fails.
"""

from __future__ import annotations

import re
from collections.abc import Hashable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any

from frontend.access.privileges import denied
from frontend.builtin.installed_extensions import installed_functions
from frontend.errors import SqlError
from frontend.evaluation.context import Context, plain_context
from frontend.sql.binder.definitions import attributes_of, stored_expression
from frontend.sql.binder.references import Recording, bind_definition, find_references, known_references
from frontend.sql.binder.types import Types
from frontend.sql.ddl.stored.canonical import replace_shorthand, show_casts
from frontend.sql.ddl.stored.view_text import expand_stars
from frontend.sql.deparse.statements import deparse_expression
from frontend.sql.deparse.stored_text import current_text, deparsed, private_tree
from frontend.sql.parser import ast
from frontend.sql.parser.statements import parse_expression
from frontend.sql.system_catalog import registry
from storage.catalog.catalog import Catalog
from storage.catalog.objects import (
    FIRST_USER_OID,
    CatalogObject,
    CompositeType,
    EnumType,
    Extension,
    Routine,
    Schema,
    Table,
    UserType,
    View,
    is_temporary,
)
from storage.catalog.partitions import with_descendants
from storage.catalog.references import (
    SEPARATOR,
    CastReference,
    Definition,
    ItemReference,
    ObjectReference,
    Reference,
    definitions_of,
    joined,
    references_of,
    used_oids,
    with_definitions,
    written_text,
)

if TYPE_CHECKING:
    from frontend.sql.ddl.environment import DdlEnvironment


def add_references(environment: DdlEnvironment, before: Catalog, oids: Sequence[int]) -> None:
    """Finish a DDL statement that began with the catalog `before` and has changed these objects."""
    draft = environment.draft
    # Old definitions without references get them first, if they contain a name whose meaning may have changed.
    changed = [name for oid in oids for name in _changed_names(draft.catalog, before.objects.get(oid), oid)]
    words = _words(changed)
    for holder in draft.catalog.naming(words) if words else ():
        _keep_meaning(environment, before, holder, words)
    detached = _detached(before, draft.catalog, oids)
    if words or detached:
        _verify_users(environment, before, oids, detached)

    # Then resolve the definitions that the statement has added or copied.
    for oid in oids:
        item, old = draft.catalog.objects.get(oid), before.objects.get(oid)
        if item is None:
            continue
        known = set(definitions_of(old) if old is not None else ())
        new = [each for each in definitions_of(item) if each not in known]
        stored = {each: _resolved(draft.catalog, environment.context, item, each) for each in new}
        # Plain text is what the user wrote, unlike a copy.
        if written := [text for each, text in stored.items() if SEPARATOR not in each.stored]:
            _require_type_usage(environment, written, [each.stored for each in known])
        if stored and not is_temporary(oid):  # A concurrent DROP must conflict.
            used = {each for text in stored.values() for each in used_oids(references_of(text))}
            used |= {extension.oid for extension, proc in installed_functions(draft.catalog) if proc.oid in used}
            draft.rely_on(*sorted([record_of(draft.catalog, each) for each in used]))
        if any(each.stored != text for each, text in stored.items()):
            resolved = with_definitions(item, stored)
            if resolved != item:
                draft.put(resolved)


def _require_type_usage(environment: DdlEnvironment, new: Sequence[str], old: Sequence[str]) -> None:
    """Raise 42501 if an object's new definitions make it depend on a type on which the current role lacks USAGE."""
    catalog, context = environment.draft.catalog, environment.context
    now, before = [{oid for text in texts for oid in used_oids(references_of(text))} for texts in (new, old)]
    for made in filter(None, map(catalog.user_type, sorted(now - before))):
        if "U" not in context.principal.type_privileges(made.oid):
            raise denied("type", Types(catalog).written(made.oid, tuple(context.search_path)))


def with_calls_resolved(catalog: Catalog, names: Iterable[str]) -> dict[int, CatalogObject]:
    """Return a catalog's objects, with references added to the definitions that may call routines of these names."""
    words, objects = _words(names), dict(catalog.objects)
    for item in catalog.naming(words) if words else ():
        objects[item.oid] = with_references(catalog, item, words)
    return objects


def with_references(catalog: Catalog, item: CatalogObject, words: Iterable[str] = ("",)) -> CatalogObject:
    """Return an object with references added to the definitions that lack them and contain one of `words`."""
    changed = {
        each: joined(each.stored, known_references(catalog, registry, plain_context(catalog), item, each))
        for each in _without_references(item, set(words))
    }
    return with_definitions(item, changed) if changed else item


def _words(names: Iterable[str]) -> set[str]:
    return {re.split(r"""["'\\]""", name)[0] for name in names}  # What follows may be escaped in a text.


def _without_references(item: CatalogObject, words: set[str]) -> Iterator[Definition]:
    for each in definitions_of(item):
        if SEPARATOR not in each.stored and any(word in each.stored for word in words):
            yield each


def record_of(catalog: Catalog, oid: int) -> int:
    """Return the OID of the record that defines an array type or row type. Return any other OID unchanged."""
    item = catalog.user_type(oid) or catalog.relation_of_type(oid)
    return oid if item is None else item.oid


def _resolved(catalog: Catalog, context: Context, holder: CatalogObject, definition: Definition) -> str:
    """Return a new or copied definition with its own references. Raise the errors of binding it."""
    text = current_text(catalog, definition.stored, definition.part)
    tree = private_tree(catalog, text, definition.part)
    if SEPARATOR in definition.stored:
        _with_calls_of(private_tree(catalog, definition.stored, definition.part), tree)
    bindings = _without_errors(bind_definition(catalog, registry, context, holder, definition, tree))
    for rewrite in (replace_shorthand, show_casts, expand_stars):
        whole = ast.Target(tree)  # An expression's root may be replaced too.
        written = deparsed(tree, text)
        for each in bindings:
            rewrite(each.tree if isinstance(tree, list | ast.Select) else whole, each)
        if (rewritten := deparsed(whole.expression, text)) != written:  # The new nodes need text positions.
            text, tree = rewritten, _with_calls_of(whole.expression, private_tree(catalog, rewritten, definition.part))
            bindings = _without_errors(bind_definition(catalog, registry, context, holder, definition, tree))
    return joined(text, find_references(holder, definition, catalog, bindings))


def _without_errors(bindings: list[Recording]) -> list[Recording]:
    for each in bindings:
        if each.error is not None:
            each.error.position = None
            raise each.error
    return bindings


def with_same_calls(catalog: Catalog, node: ast.Expression, suffix: str) -> str | None:
    """Return a stored expression's tree as a new definition that calls the same objects, or None if it calls none.

    `suffix` is the expression's `casts_suffix`.
    """
    if not any(call.oid for call in _calls(node)):
        return None
    text, references = deparse_expression(node) + suffix, []
    for call in _calls(_with_calls_of(node, parse_expression(text))):
        if catalog.user_type(call.oid) or catalog.relation_of_type(call.oid):
            references.append(ObjectReference(call.position, "constructor", call.oid, "", call.shown_casts))
        elif call.oid:
            references.append(ObjectReference(call.position, "function", call.oid, "", call.shown_casts))
    return joined(text, references)


def meaning_in(catalog: Catalog, table: Table, stored: str | None) -> str | None:
    """Return a text that is equal for two expressions over a table's row, new or stored, if they mean the same."""
    if stored is None:
        return None
    definition = Definition(part="object", number=0, stored=stored, table=table.oid)
    resolved = _resolved(catalog, plain_context(catalog), table, definition)
    tree = stored_expression(catalog, resolved)
    casts = [each.function for each in references_of(resolved) if isinstance(each, CastReference) and each.function]
    return f"{deparse_expression(tree)} {[call.oid for call in _calls(tree)]} {casts}"


def _with_calls_of(source: Any, tree: Any) -> Any:
    for call, original in zip(_calls(tree), _calls(source), strict=True):
        call.oid, call.shown_casts = original.oid, original.shown_casts
    return tree


def _calls(tree: Any) -> list[ast.FunctionCall]:
    return [node for node in ast.nodes(tree) if isinstance(node, ast.FunctionCall)]


def _changed_names(catalog: Catalog, old: Any, oid: int) -> Iterator[str]:
    """Yield names of which a text without references has one, if the change of an object can affect its meaning."""
    new: Any = catalog.objects.get(oid)
    if new is None:
        return

    # The old name of a renamed or moved object. An extension's objects are found by the name of its old schema.
    is_moved = old is not None and (old.name, getattr(old, "schema", 0)) != (new.name, getattr(new, "schema", 0))
    if is_moved:
        yield catalog.objects[old.schema].name if isinstance(old, Extension) else old.name

    # A new routine matters only if its name already had a meaning that it could take over.
    if isinstance(new, Routine) and (is_moved or old is None or old.parameters != new.parameters):
        is_overload = len(catalog.members(Routine, new.schema, new.name)) > 1
        is_type = catalog.type(new.schema, new.name) or catalog.type(new.schema, new.name.removeprefix("_"))
        if is_overload or is_type or any(each.schema == new.schema for each in catalog.extensions.values()):
            yield new.name
    elif isinstance(new, UserType | Extension) and (is_moved or old is None):
        # A call can also be a cast to a type or its array type, or call an extension's function.
        if isinstance(new, Extension):
            yield from [each.name for each in catalog.all_members(Routine) if each.schema == new.schema]
        else:
            yield from [name for name in (new.name, f"_{new.name}") if catalog.members(Routine, new.schema, name)]

    # Columns or enum labels that were added, dropped or renamed.
    if old is not None and not isinstance(old, Schema):
        then, now = [{(each.number, each.name) for each in attributes_of(item)} for item in (old, new)]
        if isinstance(old, EnumType):
            then, now = [{(each.oid, each.name) for each in item.labels} for item in (old, new)]
        if then != now:
            yield from [old.name, *[name for _, name in then ^ now]]


def _keep_meaning(environment: DdlEnvironment, before: Catalog, item: CatalogObject, words: set[str]) -> None:
    """Give references to those of an object's old definitions that would otherwise change their meaning."""
    old = before.objects.get(item.oid)
    catalog, changed = environment.draft.catalog, {}
    for each in _without_references(item, words):
        if old is not None and each in definitions_of(old):
            references = known_references(before, registry, plain_context(before), old, each)
            stored = joined(each.stored, references)
            if current_text(catalog, stored, each.part) != each.stored or _functions(references) != _functions(
                known_references(catalog, registry, plain_context(catalog), item, each)
            ):
                changed[each] = stored
    if changed:
        environment.draft.put(with_definitions(item, changed))


def _detached(before: Catalog, catalog: Catalog, oids: Sequence[int]) -> set[int]:
    """Return the tables that have lost an ancestor, to whose row type their rows can no longer be cast."""
    found: set[int] = set()
    for oid in oids:
        old, new = before.objects.get(oid), catalog.objects.get(oid)
        if not (isinstance(old, Table) and isinstance(new, Table)):
            continue
        if {old.parent, *old.inherits} - {0, new.parent, *new.inherits}:
            found.update([each.oid for each in with_descendants(catalog, new) if each.oid in before.objects])
    return found


def _verify_users(environment: DdlEnvironment, before: Catalog, oids: Sequence[int], detached: set[int]) -> None:
    """Raise 0A000 unless the definitions that use the changed relations and types keep their meaning."""
    catalog = environment.draft.catalog

    # A change can also affect a definition through a column, parameter or result of the changed type.
    changed = detached | {
        oid
        for oid in oids
        if isinstance(old := before.objects.get(oid), Table | View | CompositeType | EnumType)
        and any(_changed_names(catalog, old, oid))
    }
    related = _with_containers(before, changed)
    words = _words([before.objects[oid].name for oid in related])
    if not related:
        return

    # A definition with references is found by their OIDs. One without any can only be found by the words in its text.
    users = {item.oid: item for item in (*catalog.mentioning(*related), *catalog.naming(words))}
    for _, item in sorted(users.items()):
        old, repaired = before.objects.get(item.oid), {}
        earlier = set(definitions_of(old)) if old is not None else set()
        for each in definitions_of(item):
            used = {record_of(before, oid) for oid in used_oids(references_of(each.stored))} | {item.oid, each.table}
            is_named = SEPARATOR not in each.stored and any(word in each.stored for word in words)
            if old is None or not (is_named or used & related):
                continue

            # A definition that this statement has itself replaced may mean something new. For any other whose meaning
            # changed, resolve its names against the old catalog, and test that form.
            is_kept = {each, each._replace(stored=written_text(each.stored))} & earlier
            if is_kept and not _means_the_same(before, catalog, item.oid, each):
                repaired[each] = _resolved(before, plain_context(before), old, each)
                if not _means_the_same(before, catalog, item.oid, each._replace(stored=repaired[each])):
                    raise SqlError(
                        "0A000",
                        f'cannot make this change because {item.kind_name} "{item.name}" would not keep its meaning',
                        hint="Drop its definition, and create it again after the change.",
                    )
        if repaired:
            environment.draft.put(with_definitions(item, repaired))


def _with_containers(catalog: Catalog, oids: set[int]) -> set[int]:
    """Return these relations and types, and the objects that have columns, parameters or results of them."""
    found = set(oids)
    for item in catalog.mentioning(*oids) if oids else ():
        parts = (item, *attributes_of(item), *(item.parameters if isinstance(item, Routine) else ()))
        types = {getattr(each, "type", 0) for each in parts}
        if any(each >= FIRST_USER_OID and record_of(catalog, each) in oids for each in types):
            found.add(item.oid)
    return found if found == oids else _with_containers(catalog, found)


def _means_the_same(before: Catalog, after: Catalog, holder: int, definition: Definition) -> bool:
    """Check whether a definition binds alike in two catalogs. One that was already invalid has no meaning to lose."""
    meanings: list[dict[int, Hashable]] = []
    for catalog in (before, after):
        tree = private_tree(catalog, definition.stored, definition.part)
        bindings = bind_definition(catalog, registry, plain_context(catalog), catalog.objects[holder], definition, tree)
        if any(each.error for each in bindings):
            return catalog is before
        meanings.append({position: value for each in bindings for position, value in each.meanings().items()})
    then, now = meanings
    followed = {each.position for each in references_of(definition.stored) if isinstance(each, ItemReference)}
    return all(then[position] == now[position] for position in then.keys() & now.keys() - followed - {0})


def _functions(references: Sequence[Reference]) -> list[Reference]:
    return [
        each for each in references if isinstance(each, ObjectReference) and each.kind in ("function", "constructor")
    ]
