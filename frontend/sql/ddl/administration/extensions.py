"""CREATE, ALTER and DROP EXTENSION.

An extension's catalog record states that it is installed in a database, and which schema holds its functions. The
contents of a built-in one are defined in `frontend/builtin/extensions.py`. Stored expressions qualify its functions
with that schema. Any other extension is created by the scripts in the node's `extension_directory`.
"""

from __future__ import annotations

from collections.abc import Generator, Sequence
from itertools import pairwise

import msgspec

from frontend.builtin.extensions import EXTENSIONS
from frontend.builtin.installed_extensions import contents_of, schema_of
from frontend.builtin.keywords import quote_identifier
from frontend.errors import SqlError, unsupported
from frontend.sql.binder.types import Types
from frontend.sql.ddl import extension_members, names
from frontend.sql.ddl.administration import schemas
from frontend.sql.ddl.arguments.routine_names import require_routine
from frontend.sql.ddl.dependencies import describe_relation
from frontend.sql.ddl.draft import name_key
from frontend.sql.ddl.environment import Batch, DdlEnvironment, Steps, Work, as_generator, executes
from frontend.sql.ddl.extension_scripts import require_installer, run_script
from frontend.sql.ddl.grants import privileges
from frontend.sql.ddl.kinds import KINDS, RecordKind, implements
from frontend.sql.ddl.tables import views
from frontend.sql.ddl.types import domains, user_types
from frontend.sql.ddl.types.casts import find_owned_cast
from frontend.sql.parser import ast
from frontend.sql.parser.statements import parse
from frontend.sql.system_catalog.extension_files import Control, ExtensionFiles, check_name, find_files
from frontend.sql.system_catalog.initial_objects import PLPGSQL
from frontend.sql.system_catalog.registry import SYSTEM_SCHEMAS
from storage.catalog.objects import (
    CatalogObject,
    Extension,
    ExtensionDomain,
    ExtensionType,
    InstalledType,
    Member,
    Relation,
    Routine,
    Schema,
    Table,
    UserMultirange,
    UserRange,
    UserType,
    View,
    is_temporary,
)


@executes(ast.CreateExtension)
def create_extension(environment: DdlEnvironment, node: ast.CreateExtension, parents: Sequence[str] = ()) -> Steps:
    """Execute CREATE EXTENSION. `parents` are the extensions for which CASCADE installs it."""
    catalog, context = environment.draft.catalog, environment.context
    if node.name in catalog.extensions or node.name == PLPGSQL.name:
        names.report_duplicate(
            environment, "42710", f'extension "{node.name}" already exists', skips=node.if_not_exists
        )
        return "CREATE EXTENSION"
    if environment.draft.extension:
        raise SqlError("0A000", "nested CREATE EXTENSION is not supported")
    if (fact := EXTENSIONS.get(node.name)) is None:
        yield from _install(environment, node, parents)
        return "CREATE EXTENSION"
    _check_release(node.name, node.release)
    schema = names.creation_schema(environment, ast.RelationName(node.name, node.schema))
    yield from _install_required(environment, node, fact.requires, parents)
    require_installer(environment, node.name, "create", is_trusted=fact.is_trusted)
    extension = Extension(
        oid=environment.draft.new_oid(),
        name=node.name,
        owner=names.current_role_oid(environment),
        comment=fact.comment,
        schema=schema.oid,
        release=fact.release,
        database=catalog.database_oid,
    )
    environment.draft.put(extension := _with_all_types(environment, extension))
    if node.name == "intarray":  # See `QUALIFIED_OPERATORS`.
        message = "operators @>, <@ and && still accept NULL elements unless they are written with their schema"
        context.notice("01000", message, severity="WARNING")
    if fact.views:
        relations = yield from _create_views(environment, schema.name, fact.views)
        environment.draft.put(msgspec.structs.replace(extension, relations=relations))
    return "CREATE EXTENSION"


def _install_required(
    environment: DdlEnvironment, node: ast.CreateExtension, requires: Sequence[str], parents: Sequence[str]
) -> Work:
    """Install the missing ones of these extensions with CASCADE, or else raise 42704."""
    for required in requires:
        if required not in environment.draft.catalog.extensions:
            if not node.cascade:
                hint = "Use CREATE EXTENSION ... CASCADE to install required extensions too."
                raise SqlError("42704", f'required extension "{required}" is not installed', hint=hint)
            if required in parents:
                raise SqlError("42P19", f'cyclic dependency detected between extensions "{required}" and "{node.name}"')
            environment.context.notice("00000", f'installing required extension "{required}"')
            other = ast.CreateExtension(required, node.schema, cascade=True)
            yield from create_extension(environment, other, (*parents, node.name))
        environment.draft.rely_on(environment.draft.catalog.extensions[required].oid)


def _install(environment: DdlEnvironment, node: ast.CreateExtension, parents: Sequence[str]) -> Work:
    """Create an extension from its files."""
    files = find_files(environment.context.system.extension_directory(), node.name)
    release = _wanted_release(files, node.release)
    if (path := files.paths("").get(release)) is None:
        raise _no_script(node.name, release)
    control = files.control(path[1])
    schema = _target_schema(environment, node, control)
    extension = Extension(
        oid=environment.draft.new_oid(),
        name=node.name,
        owner=names.current_role_oid(environment),
        comment=control.comment,
        schema=schema.oid,
        release="",
        database=environment.draft.catalog.database_oid,
    )
    yield from _follow(environment, extension, files, path, node, parents)


def _wanted_release(files: ExtensionFiles, written: str | None) -> str:
    if (release := files.primary.default_version if written is None else written) is None:
        raise SqlError("22023", "version to install must be specified")
    check_name(release, "extension version")
    return release


def _target_schema(environment: DdlEnvironment, node: ast.CreateExtension, control: Control) -> Schema:
    """Return the schema of a new extension. Only the statements of its script need CREATE on it."""
    catalog, name = environment.draft.catalog, control.schema or node.schema
    if name in SYSTEM_SCHEMAS:
        raise unsupported(f"installing an extension in schema {name}")
    if node.schema is not None and names.find_schema(environment, node.schema).name != name and not node.cascade:
        raise SqlError("0A000", f'extension "{node.name}" must be installed in schema "{name}"')
    if name is not None:
        return catalog.schema(name) or schemas.add_schema(environment, name, names.current_role_oid(environment))
    for schema in map(catalog.schema, environment.context.search_path):
        if schema is not None and not is_temporary(schema.oid):
            return schema
    raise SqlError("3F000", "no schema has been selected to create in")


def _follow(
    environment: DdlEnvironment,
    extension: Extension,
    files: ExtensionFiles,
    path: list[str],
    node: ast.CreateExtension,
    parents: Sequence[str] = (),
) -> Work:
    """Take an extension through the versions in `path`. `node` says how to treat the extensions that they require."""
    for old, new in pairwise(path):
        control = files.control(new)
        requires = tuple([name for name in control.requires if name != PLPGSQL.name])
        yield from _install_required(environment, node, requires, parents)
        current = environment.draft.catalog.extensions.get(extension.name, extension)
        if current.oid != extension.oid:  # The scripts of required extensions have seen newer commits.
            raise SqlError("42710", f'extension "{extension.name}" already exists')
        current = msgspec.structs.replace(current, release=new, requires=requires, relocatable=control.relocatable)
        environment.draft.put(current)
        run_script(environment, current, files, old)


def _with_all_types(environment: DdlEnvironment, extension: Extension) -> Extension:
    """Return an extension's record with the types that it does not have yet. Raise 42710 if a name is taken."""
    types = [
        ExtensionType(oid=oid, name=name, owner=extension.owner, schema=extension.schema, extension=extension.name)
        for name, oid in EXTENSIONS[extension.name].types
        if oid not in environment.draft.catalog.objects
    ]
    for each in types:
        user_types.require_free_name(environment, extension.schema, each.name)
    return msgspec.structs.replace(
        extension, types=(*extension.types, *[_installed_type(environment, each) for each in types])
    )


def _installed_type(environment: DdlEnvironment, made: ExtensionType) -> InstalledType:
    """Return the record of an extension's type, which becomes that of a domain if the extension defines it as one."""
    fact, catalog = EXTENSIONS[made.extension], environment.draft.catalog
    definition = dict(fact.domains).get(made.name)
    if definition is None:
        return made
    places = {name: quote_identifier(schema_of(catalog, name)) for name in fact.requires}
    node = parse(f"CREATE DOMAIN {made.name} AS {definition.format_map(places)}")[0].statement
    assert isinstance(node, ast.CreateDomain)
    domain = ExtensionDomain(**msgspec.structs.asdict(made), type=Types(catalog).resolve(node.type, ())[0])
    checks = domains.with_constraints(environment, domain, node.constraints).constraints
    return msgspec.structs.replace(domain, constraints=checks)


def _create_views(
    environment: DdlEnvironment, schema: str, made: Sequence[tuple[str, str]]
) -> Generator[Batch, None, tuple[int, ...]]:
    """Create an extension's views from (name, query) pairs, grant SELECT to PUBLIC, and return their OIDs."""
    oids = []
    quoted = quote_identifier(schema)
    for name, query in made:
        function = query.replace(f"FROM {name}(", f"FROM {quoted}.{name}(")
        create, grant = (
            each.statement
            for each in parse(f"CREATE VIEW {quoted}.{name} AS {function}; GRANT SELECT ON {quoted}.{name} TO PUBLIC")
        )
        assert isinstance(create, ast.CreateView)
        assert isinstance(grant, ast.Grant)
        yield from views.create_view(environment, create)
        yield from privileges.grant(environment, grant)
        relation = names.find_relation(environment, ast.RelationName(name, schema))
        assert relation is not None
        oids.append(relation.oid)
    return tuple(oids)


def _check_release(name: str, release: str | None) -> None:
    if release is not None and release != EXTENSIONS[name].release:
        raise _no_script(name, release)


def _no_script(name: str, release: str) -> SqlError:
    return SqlError("22023", f'extension "{name}" has no installation script nor update path for version "{release}"')


def require_extension(environment: DdlEnvironment, name: str) -> Extension:
    """Return the installed extension with this name. Raise 42704 if there is none."""
    found = environment.draft.catalog.extensions.get(name)
    if found is None:
        if name == PLPGSQL.name:
            raise unsupported("changing the extension plpgsql")
        raise SqlError("42704", f'extension "{name}" does not exist')
    return found


@executes(ast.AlterExtension)
def alter_extension(environment: DdlEnvironment, node: ast.AlterExtension) -> Steps:
    """Execute ALTER EXTENSION … SET SCHEMA or UPDATE. A built-in one gains the types that an earlier release lacked."""
    draft, extension = environment.draft, require_extension(environment, node.name)
    names.require_owner(environment, extension)
    if node.schema is not None:
        schema = names.creation_schema(environment, ast.RelationName(node.name, node.schema))
        if schema.oid != extension.schema:
            _relocate(environment, extension, schema)
        return "ALTER EXTENSION"
    if draft.extension:
        raise SqlError("0A000", "nested ALTER EXTENSION is not supported")
    if node.name in EXTENSIONS:
        _check_release(node.name, node.release)
        draft.put(_with_all_types(environment, extension))
    else:
        files = find_files(environment.context.system.extension_directory(), node.name)
        old, new = extension.release, _wanted_release(files, node.release)
        if (path := files.paths(old).get(new)) is None:
            message = f'extension "{node.name}" has no update path from version "{old}" to version "{new}"'
            raise SqlError("22023", message)
        yield from _follow(environment, extension, files, path, ast.CreateExtension(node.name))
    if draft.catalog.extensions[node.name] == extension:
        message = f'version "{extension.release}" of extension "{node.name}" is already installed'
        environment.context.notice("00000", message)
    return "ALTER EXTENSION"


def _relocate(environment: DdlEnvironment, extension: Extension, schema: Schema) -> None:
    """Move an extension and its objects to another schema."""
    draft, catalog = environment.draft, environment.draft.catalog
    _require_relocatable(environment, extension, schema)
    for _, oid in contents_of(extension).types:
        if oid in catalog.objects:
            user_types.move(environment, oid, schema)
    for item in map(catalog.objects.get, _objects_to_move(environment, extension)):
        if isinstance(item, UserType):
            user_types.move(environment, item.oid, schema)
        elif isinstance(item, Relation | Member):
            _move_member(environment, item, schema)
    draft.put(msgspec.structs.replace(draft.catalog.extensions[extension.name], schema=schema.oid))


def _objects_to_move(environment: DdlEnvironment, extension: Extension) -> list[int]:
    """Return the OIDs of an extension's relations and members, and of the parts that share their schema.

    Raises:
        SqlError: 42501 unless the role owns each member, or 0A000 if one is outside the extension's schema.
    """
    catalog = environment.draft.catalog
    moving = [*extension.relations]
    for item in [catalog.objects.get(each.oid) for each in extension.members]:
        if isinstance(item, Relation | UserType | Member):
            names.require_owner(environment, item)
            if item.schema != extension.schema:
                old = catalog.objects[extension.schema].name
                detail = f'{describe_relation(environment, item)} is not in the extension\'s schema "{old}"'
                raise SqlError("0A000", f'extension "{extension.name}" does not support SET SCHEMA', detail=detail)
            moving.append(item.oid)
            if isinstance(item, Table):
                moving += item.indexes
            elif isinstance(item, UserRange):
                moving.append(item.multirange)
            moving += [each.oid for each in catalog.owned_sequences(item.oid)]
    return list(dict.fromkeys(moving))


def _move_member(environment: DdlEnvironment, item: Relation | Member, schema: Schema) -> None:
    """Move an object other than a type, unless its name is taken in the new schema."""
    draft = environment.draft
    moved = msgspec.structs.replace(item, schema=schema.oid)
    if name_key(moved) in map(name_key, draft.catalog.in_schema(schema.oid, item.name)):
        if isinstance(item, Relation):
            kind, sqlstate = "relation", "42P07"
        else:
            kind, sqlstate = item.kind_name, "42723" if isinstance(item, Routine) else "42710"
        raise SqlError(sqlstate, f'{kind} "{item.name}" already exists in schema "{schema.name}"')
    if isinstance(item, Table | View):
        names.require_no_type(environment, schema.oid, item.name)
    draft.put(moved)


def _require_relocatable(environment: DdlEnvironment, extension: Extension, schema: Schema) -> None:
    catalog, name = environment.draft.catalog, extension.name
    if extension_members.extension_of(catalog, schema.oid) is extension:
        message = f'cannot move extension "{name}" into schema "{schema.name}"'
        raise SqlError("55000", f"{message} because the extension contains the schema")
    if not contents_of(extension).relocatable:
        raise SqlError("0A000", f'extension "{name}" does not support SET SCHEMA')
    for other in [each.name for each in catalog.extensions.values() if name in each.requires]:
        if name in find_files(environment.context.system.extension_directory(), other).primary.no_relocate:
            message = f'cannot SET SCHEMA of extension "{name}" because other extensions prevent it'
            raise SqlError(
                "0A000", message, detail=f'Extension "{other}" requests no relocation of extension "{name}".'
            )


@executes(ast.AlterExtensionMember)
@as_generator
def alter_extension_member(environment: DdlEnvironment, node: ast.AlterExtensionMember) -> str:
    """Execute ALTER EXTENSION … ADD or DROP."""
    draft, extension = environment.draft, require_extension(environment, node.name)
    names.require_owner(environment, extension)
    item = _find_member(environment, node.member)
    described, holder = describe_relation(environment, item), extension_members.extension_of(draft.catalog, item.oid)
    if isinstance(item, InstalledType) or any(item.oid in each.relations for each in draft.catalog.extensions.values()):
        raise unsupported("changing the membership of a built-in extension's object")
    if not node.adds:
        if holder is not extension:
            raise SqlError("55000", f'{described} is not a member of extension "{node.name}"')
        extension_members.change(draft, extension, (), item.oid)
    elif holder is not None:
        raise SqlError("55000", f'{described} is already a member of extension "{holder.name}"')
    elif item.oid == extension.schema:
        message = f'cannot add schema "{item.name}" to extension "{node.name}"'
        raise SqlError("55000", f"{message} because the schema contains the extension")
    else:
        draft.rely_on(item.oid)
        extension_members.change(draft, extension, [extension_members.with_privileges(item)])
    return "ALTER EXTENSION"


def _find_member(environment: DdlEnvironment, named: ast.Comment) -> CatalogObject:
    """Return the object that ALTER EXTENSION names. Raise 42501 unless the current role owns it."""
    refusal = SqlError("42P17", "cannot add an object of this type to an extension")
    if named.kind in ("database", "role"):
        raise refusal
    if named.function is not None:
        if named.kind == "cast":
            return find_owned_cast(environment, named.function)
        return require_routine(environment, named.kind, named.function, "ALTER EXTENSION")
    if isinstance(kind := KINDS.get(named.kind), RecordKind):
        item: CatalogObject = kind.find_owned(environment, named.names)
        if isinstance(item, extension_members.NeverMember):
            raise refusal
        if not isinstance(item, UserMultirange):  # It exists only together with its range type.
            return item
    raise unsupported(f"this {named.kind} as a member of an extension")


@implements("extension")
class _Extensions(RecordKind[Extension]):
    def find(self, environment: DdlEnvironment, parts: list[str]) -> Extension:
        return require_extension(environment, parts[-1])

    def find_droppable(self, environment: DdlEnvironment, parts: list[str], node: ast.Drop) -> Extension:
        if parts == [PLPGSQL.name]:
            raise unsupported(f"dropping the extension {PLPGSQL.name}")
        return super().find_droppable(environment, parts, node)

    def comment(self, environment: DdlEnvironment, node: ast.Comment) -> None:
        # Dumps of older PostgreSQL releases set the standard comment of plpgsql.
        if node.names != [PLPGSQL.name] or node.text != PLPGSQL.comment:
            super().comment(environment, node)
