"""CREATE, ALTER and DROP EXTENSION.

An extension's catalog record states that it is installed in a database, and which schema holds its functions. The
contents of each extension are defined in `frontend/builtin/extensions.py`. Stored expressions qualify the extension's
functions with that schema.
"""

from __future__ import annotations

from collections.abc import Generator, Sequence

import msgspec

from frontend.builtin.extensions import EXTENSIONS
from frontend.builtin.installed_extensions import schema_of
from frontend.builtin.keywords import quote_identifier
from frontend.errors import SqlError, unsupported
from frontend.sql.binder.types import Types
from frontend.sql.ddl import names
from frontend.sql.ddl.environment import Batch, DdlEnvironment, Steps, as_generator, executes
from frontend.sql.ddl.grants import privileges
from frontend.sql.ddl.kinds import RecordKind, implements
from frontend.sql.ddl.tables import views
from frontend.sql.ddl.types import domains, user_types
from frontend.sql.parser import ast
from frontend.sql.parser.statements import parse
from frontend.sql.system_catalog.initial_objects import PLPGSQL
from storage.catalog.objects import Extension, ExtensionDomain, ExtensionType, InstalledType, View


@executes(ast.CreateExtension)
def create_extension(environment: DdlEnvironment, node: ast.CreateExtension) -> Steps:
    """Execute CREATE EXTENSION."""
    catalog, context = environment.draft.catalog, environment.context
    if node.name in catalog.extensions or node.name == PLPGSQL.name:
        names.report_duplicate(
            environment, "42710", f'extension "{node.name}" already exists', skips=node.if_not_exists
        )
        return "CREATE EXTENSION"
    fact = EXTENSIONS.get(node.name)
    if fact is None:
        raise SqlError(
            "0A000",
            f'extension "{node.name}" is not available',
            detail="It is not supported: Boreal provides only its built-in extensions.",
            hint="SELECT * FROM pg_available_extensions shows them.",
        )
    _check_release(node.name, node.release)
    schema = names.creation_schema(environment, ast.RelationName(node.name, node.schema))
    denied = f'permission denied to create extension "{node.name}"'
    for required in fact.requires:
        if required not in environment.draft.catalog.extensions:
            if not node.cascade:
                hint = "Use CREATE EXTENSION ... CASCADE to install required extensions too."
                raise SqlError("42704", f'required extension "{required}" is not installed', hint=hint)
            context.notice("00000", f'installing required extension "{required}"')
            yield from create_extension(environment, ast.CreateExtension(required, node.schema, cascade=True))
        environment.draft.rely_on(environment.draft.catalog.extensions[required].oid)
    if not (fact.is_trusted or context.principal.is_superuser):
        raise SqlError("42501", denied, hint="Must be superuser to create this extension.")
    if "C" not in context.principal.database_privileges():
        raise SqlError("42501", denied, hint="Must have CREATE privilege on current database to create this extension.")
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
    schemas = {name: quote_identifier(schema_of(catalog, name)) for name in fact.requires}
    node = parse(f"CREATE DOMAIN {made.name} AS {definition.format_map(schemas)}")[0].statement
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
        raise SqlError(
            "22023", f'extension "{name}" has no installation script nor update path for version "{release}"'
        )


def require_extension(environment: DdlEnvironment, name: str) -> Extension:
    """Return the installed extension with this name. Raise 42704 if there is none."""
    found = environment.draft.catalog.extensions.get(name)
    if found is None:
        if name == PLPGSQL.name:
            raise unsupported("changing the extension plpgsql")
        raise SqlError("42704", f'extension "{name}" does not exist')
    return found


@executes(ast.AlterExtension)
@as_generator
def alter_extension(environment: DdlEnvironment, node: ast.AlterExtension) -> str:
    """Execute ALTER EXTENSION … SET SCHEMA, or UPDATE, which adds the types that an earlier release lacked."""
    extension = require_extension(environment, node.name)
    names.require_owner(environment, extension)
    if node.schema is None:
        _check_release(node.name, node.release)
        if (complete := _with_all_types(environment, extension)) != extension:
            environment.draft.put(complete)
        else:
            message = f'version "{extension.release}" of extension "{node.name}" is already installed'
            environment.context.notice("00000", message)
        return "ALTER EXTENSION"
    schema = names.creation_schema(environment, ast.RelationName(node.name, node.schema))
    if schema.oid != extension.schema:
        for _, oid in EXTENSIONS[node.name].types:
            if oid in environment.draft.catalog.objects:
                user_types.move(environment, oid, schema)
        catalog = environment.draft.catalog
        for view in map(catalog.objects.get, extension.relations):
            if isinstance(view, View):
                if catalog.relation(schema.oid, view.name) is not None:
                    raise SqlError("42P07", f'relation "{view.name}" already exists in schema "{schema.name}"')
                environment.draft.put(msgspec.structs.replace(view, schema=schema.oid))
        environment.draft.put(msgspec.structs.replace(require_extension(environment, node.name), schema=schema.oid))
    return "ALTER EXTENSION"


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
