"""CREATE, ALTER and DROP EVENT TRIGGER. `frontend.session.commands.event_triggers` fires them."""

from __future__ import annotations

from msgspec.structs import replace

from frontend.access.memberships import is_superuser
from frontend.errors import SqlError, unsupported
from frontend.sql.ddl import names
from frontend.sql.ddl.arguments.routine_names import find_function
from frontend.sql.ddl.command_tags import EVENT_TAGS, OTHER_TAGS, REWRITE_TAGS
from frontend.sql.ddl.environment import DdlEnvironment, as_generator, executes
from frontend.sql.ddl.kinds import RecordKind, implements, missing
from frontend.sql.parser import ast
from frontend.sql.parser.commands.event_triggers import AlterEventTrigger, CreateEventTrigger
from frontend.types import oids
from storage.catalog.objects import EventTrigger


@executes(CreateEventTrigger)
@as_generator
def create_event_trigger(environment: DdlEnvironment, node: CreateEventTrigger) -> str:
    """Execute CREATE EVENT TRIGGER. Only a superuser may, because the function runs as any role that runs DDL."""
    if not environment.context.principal.is_superuser:
        hint = "Must be superuser to create an event trigger."
        raise SqlError("42501", f'permission denied to create event trigger "{node.name}"', hint=hint)
    if node.event == "login":
        raise unsupported("an event trigger ON login")
    if node.event not in ("ddl_command_start", "ddl_command_end", "sql_drop", "table_rewrite"):
        raise SqlError("42601", f'unrecognized event name "{node.event}"')
    tags, draft = _tags(node), environment.draft
    _require_free(environment, node.name)
    function = find_function(environment, "routine", ast.FunctionSignature(node.function, []))
    if function.result_type != oids.EVENT_TRIGGER:
        raise SqlError("42P17", f"function {'.'.join(node.function)} must return type event_trigger")
    draft.put(
        EventTrigger(
            oid=draft.new_oid(),
            name=node.name,
            owner=names.current_role_oid(environment),
            database=draft.catalog.database_oid,
            event=node.event,
            function=function.oid,
            tags=tags,
        )
    )
    draft.rely_on(function.oid)
    return "CREATE EVENT TRIGGER"


def _tags(node: CreateEventTrigger) -> tuple[str, ...]:
    tags: list[str] = []
    for variable, values in node.filters:
        if variable != "tag":
            raise SqlError("42601", f'unrecognized filter variable "{variable}"')
        if tags:
            raise SqlError("42601", 'filter variable "tag" specified more than once')
        tags = values
    is_rewrite = node.event == "table_rewrite"
    for tag in tags:
        if tag.upper() not in (REWRITE_TAGS if is_rewrite else EVENT_TAGS):
            if is_rewrite or tag.upper() in OTHER_TAGS:
                raise SqlError("0A000", f"event triggers are not supported for {tag}")
            raise SqlError("42601", f'filter value "{tag}" not recognized for filter variable "tag"')
    return tuple([tag.upper() for tag in tags])


def _require_free(environment: DdlEnvironment, name: str) -> None:
    if name in environment.draft.catalog.event_triggers:
        raise SqlError("42710", f'event trigger "{name}" already exists')


@executes(AlterEventTrigger)
@as_generator
def alter_event_trigger(environment: DdlEnvironment, node: AlterEventTrigger) -> str:
    """Execute ALTER EVENT TRIGGER … ENABLE or DISABLE."""
    trigger = _EventTriggers("event trigger").find_owned(environment, [node.name])
    environment.draft.put(replace(trigger, enabled=node.enabled))
    return "ALTER EVENT TRIGGER"


@implements("event trigger")
class _EventTriggers(RecordKind[EventTrigger]):
    def find(self, environment: DdlEnvironment, parts: list[str]) -> EventTrigger:
        found = environment.draft.catalog.event_triggers.get(parts[-1])
        if found is None:
            raise missing(self.keyword, parts)
        return found

    def rename(self, environment: DdlEnvironment, node: ast.Rename) -> None:
        trigger = self.find_owned(environment, node.names)
        _require_free(environment, node.new_name)
        environment.draft.put(replace(trigger, name=node.new_name))

    def set_owner(self, environment: DdlEnvironment, node: ast.SetOwner) -> None:
        owner = names.resolve_role(environment, node.role).oid
        change_event_trigger_owner(environment, self.find(environment, node.names), owner)


def change_event_trigger_owner(environment: DdlEnvironment, trigger: EventTrigger, owner: int) -> None:
    """Give an event trigger to a role. Raise 42501 unless the current role owns it, and that role is a superuser."""
    if trigger.owner != owner:
        names.require_owner(environment, trigger)
        if not is_superuser(environment.context.authority, owner):
            hint = "The owner of an event trigger must be a superuser."
            raise SqlError("42501", f'permission denied to change owner of event trigger "{trigger.name}"', hint=hint)
        environment.draft.put(replace(trigger, owner=owner))
