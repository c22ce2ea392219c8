"""CREATE SEQUENCE and ALTER SEQUENCE, and the sequences of serial and identity columns.

A sequence's definition is a catalog record. Its state is a separate row, which `sequence_allocator.py` writes outside
of transactions. ALTER SEQUENCE and RESTART IDENTITY are transactional. They assign a new `generation`, whose
state row does not exist yet and is therefore unaffected by values that other sessions take from the old generation in
the meantime. A new sequence also gets a new generation, because a rolled-back sequence may have had the same OID.
"""

from __future__ import annotations

from collections.abc import Sequence as Items
from typing import Any

import msgspec

from frontend.builtin.keywords import quote_literal
from frontend.errors import SqlError
from frontend.sql.binder.types import Types
from frontend.sql.ddl import names
from frontend.sql.ddl.arguments.options import without_repeats
from frontend.sql.ddl.environment import DdlEnvironment, as_generator, executes
from frontend.sql.ddl.grants.default_privileges import initial_acl
from frontend.sql.ddl.sequence_allocator import changes_values
from frontend.sql.parser import ast
from frontend.sql.system_catalog.object_ddl import qualified_name
from frontend.types import oids
from storage.catalog.objects import Sequence, Table, View, is_temporary

_LIMITS = {oids.INT2: (-(2**15), 2**15 - 1), oids.INT4: (-(2**31), 2**31 - 1), oids.INT8: (-(2**63), 2**63 - 1)}
_TYPE_NAMES = {oids.INT2: "smallint", oids.INT4: "integer", oids.INT8: "bigint"}

SERIAL_TYPES = {
    "serial": oids.INT4,
    "serial4": oids.INT4,
    "bigserial": oids.INT8,
    "serial8": oids.INT8,
    "smallserial": oids.INT2,
    "serial2": oids.INT2,
}
"""The serial pseudo-types of CREATE TABLE, which create a sequence, and their integer types."""


def next_value_expression(environment: DdlEnvironment, sequence: Sequence) -> str:
    """Return the nextval(…) call that the catalog stores as a serial column's default."""
    return f"nextval({quote_literal(qualified_name(environment.draft.catalog, sequence))}::regclass)"


def new_sequence(
    environment: DdlEnvironment,
    schema_oid: int,
    name: str,
    options: Items[ast.SequenceOption],
    *,
    owner: int,
    type_oid: int = oids.INT8,
) -> Sequence:
    """Build the catalog record of a new sequence. Raise 22023 if its limits are inconsistent."""
    blank = Sequence(
        oid=environment.draft.new_oid(schema_oid),
        name=name,
        owner=owner,
        acl=initial_acl(environment.draft.catalog, "S", owner, schema_oid),
        schema=schema_oid,
        type=type_oid,
        generation=new_generation(environment),
    )
    return _with_options(environment, blank, options, new=True)


def _with_options(
    environment: DdlEnvironment,
    sequence: Sequence,
    options: Items[ast.SequenceOption],
    *,
    new: bool,
) -> Sequence:
    """Return the sequence with the options of CREATE (`new`) or ALTER applied."""
    given: dict[str, Any] = {option.name: option.value for option in without_repeats(options)}
    type_oid = sequence.type
    if "as" in given:
        type_name = given["as"]
        assert isinstance(type_name, ast.TypeName)
        type_oid, _ = Types(environment.draft.catalog).resolve(type_name, environment.context.search_path)
        if type_oid not in _LIMITS:
            what = "identity column type" if sequence.owned_by_column and new else "sequence type"
            raise SqlError("22023", f"{what} must be smallint, integer, or bigint")

    # The type and the direction come first, because the default bounds depend on them, and the start on the bounds.
    increment = given.get("increment", sequence.increment)
    if increment == 0:
        raise SqlError("22023", "INCREMENT must not be zero")
    ascending = increment > 0
    minimum, maximum = _bounds(sequence, given, type_oid, ascending, new)
    if new:
        start = given.get("start", minimum if ascending else maximum)
    else:
        start = given.get("start", sequence.start)
    _check_within("START", start, minimum, maximum)
    cache = given.get("cache", sequence.cache)
    if cache <= 0:
        raise SqlError("22023", f"CACHE ({cache}) must be greater than zero")
    changed = msgspec.structs.replace(
        sequence, type=type_oid, increment=increment, minimum=minimum, maximum=maximum, start=start, cache=cache
    )

    if "cycle" in given:
        changed = msgspec.structs.replace(changed, cycle=bool(given["cycle"]))
    if "restart" in given:
        first = start if given["restart"] is None else given["restart"]  # RESTART without a value goes back to START.
        _check_within("RESTART", first, minimum, maximum)
        changed = msgspec.structs.replace(changed, first=first, first_is_called=False)
    if "logged" in given or "unlogged" in given:
        changed = msgspec.structs.replace(changed, unlogged="unlogged" in given)
    if "owned by" in given:
        table, column = _owner_column(environment, sequence, given["owned by"])
        changed = msgspec.structs.replace(changed, owned_by_table=table, owned_by_column=column)
    return changed


def _check_within(option: str, value: int, minimum: int, maximum: int) -> None:
    if value < minimum:
        raise SqlError("22023", f"{option} value ({value}) cannot be less than MINVALUE ({minimum})")
    if value > maximum:
        raise SqlError("22023", f"{option} value ({value}) cannot be greater than MAXVALUE ({maximum})")


def _bounds(sequence: Sequence, given: dict[str, Any], type_oid: int, ascending: bool, new: bool) -> tuple[int, int]:
    """Return (MINVALUE, MAXVALUE): each as specified, or else its default or its current value.

    When the sequence's type changes, a bound that was the old type's limit becomes the new type's limit.
    """
    lowest, highest = _LIMITS[type_oid]
    old_lowest, old_highest = _LIMITS[sequence.type]

    def bound(name: str, kept: int, old_limit: int, limit: int, default: int) -> int:
        if given.get(name) is not None:
            return int(given[name])
        if not new and "as" in given and kept == old_limit:
            return limit
        return default if new or name in given else kept

    maximum = bound("maxvalue", sequence.maximum, old_highest, highest, highest if ascending else -1)
    minimum = bound("minvalue", sequence.minimum, old_lowest, lowest, 1 if ascending else lowest)
    for name, value in (("MAXVALUE", maximum), ("MINVALUE", minimum)):
        if not lowest <= value <= highest:
            text = f"{name} ({value}) is out of range for sequence data type {_TYPE_NAMES[type_oid]}"
            raise SqlError("22023", text)
    if minimum >= maximum:
        raise SqlError("22023", f"MINVALUE ({minimum}) must be less than MAXVALUE ({maximum})")
    return minimum, maximum


def _owner_column(environment: DdlEnvironment, sequence: Sequence, parts: list[str]) -> tuple[int, int]:
    if len(parts) == 1:
        if parts[0] != "none":
            raise SqlError("42601", "invalid OWNED BY option", hint="Specify OWNED BY table.column or OWNED BY NONE.")
        return 0, 0
    table = names.require_relation(environment, names.relation_name(parts[:-1]))
    if not isinstance(table, Table | View):
        raise SqlError("42809", f'sequence cannot be owned by relation "{table.name}"')
    if table.owner != sequence.owner:
        raise SqlError("55000", "sequence must have same owner as table it is linked to")
    if table.schema != sequence.schema:
        raise SqlError("55000", "sequence must be in same schema as table it is linked to")
    return table.oid, names.require_column(table, parts[-1]).number


def owned_sequence(
    environment: DdlEnvironment,
    table: Table,
    column_name: str,
    column_number: int,
    type_oid: int,
    options: Items[ast.SequenceOption] = (),
) -> Sequence:
    """Build the sequence of a serial or identity column, named by PostgreSQL's rule or by SEQUENCE NAME."""
    schema_oid, name = table.schema, None
    for option in options:
        if option.name == "sequence name":
            assert isinstance(option.value, ast.RelationName)
            name = option.value.name
            if option.value.schema is not None:
                persistence: ast.Persistence = "temporary" if is_temporary(table.oid) else "permanent"
                if names.creation_schema(environment, option.value, persistence).oid != schema_oid:
                    # The SQLSTATE is that of PostgreSQL, which looks for the table in the sequence's schema.
                    raise SqlError("42P01", "sequence must be in same schema as table it is linked to")
    environment.context.principal.require_schema(names.schema_of(environment, table), "C")
    if name is None:
        is_taken = names.relation_is_taken(environment, schema_oid, (table.name,))
        name = names.choose_name(table.name, column_name, "seq", is_taken)
    else:
        names.check_free_name(environment, schema_oid, name)
    rest = [option for option in options if option.name != "sequence name"]
    sequence = new_sequence(environment, schema_oid, name, rest, owner=table.owner, type_oid=type_oid)
    return msgspec.structs.replace(
        sequence, owned_by_table=table.oid, owned_by_column=column_number, unlogged=table.unlogged
    )


def new_generation(environment: DdlEnvironment) -> int:
    """Return a new generation number, which gives a sequence a fresh row for its stored state.

    The number has never been used, even by a transaction that rolled back, because that generation's row would still
    exist.
    """
    return environment.transaction.next_row_id()


def restarted(environment: DdlEnvironment, sequence: Sequence) -> Sequence:
    """Return the sequence record restarted from its START value. A new generation number resets its stored state."""
    changed = msgspec.structs.replace(
        sequence, generation=new_generation(environment), first=sequence.start, first_is_called=False
    )
    environment.context.sequence_functions.prepare_sequence_change(sequence, changed, restarts=True)
    return changed


def advanced(environment: DdlEnvironment, sequence: Sequence, last: int, is_called: bool) -> Sequence:
    """Return the sequence record set to continue from `last`, or from its own position if that is further."""
    changed = msgspec.structs.replace(sequence, generation=new_generation(environment))
    environment.context.sequence_functions.prepare_sequence_change(sequence, changed, restarts=False)
    own = environment.context.system.sequence_position(sequence)
    last, is_called = max(own, (last, is_called), key=lambda each: (each[0] * sequence.increment, each[1]))
    _check_within("RESTART", last, changed.minimum, changed.maximum)
    return msgspec.structs.replace(changed, first=last, first_is_called=is_called)


@executes(ast.CreateSequence)
@as_generator
def create_sequence(environment: DdlEnvironment, node: ast.CreateSequence) -> str:
    """Execute CREATE SEQUENCE."""
    schema = names.creation_schema(environment, node.relation, node.persistence)
    if not names.check_free_name(environment, schema.oid, node.relation.name, skips=node.if_not_exists):
        return "CREATE SEQUENCE"
    owner = names.current_role_oid(environment)
    sequence = new_sequence(environment, schema.oid, node.relation.name, node.options, owner=owner)
    sequence = msgspec.structs.replace(sequence, unlogged=node.persistence == "unlogged")
    environment.draft.put(sequence)
    environment.draft.rely_on(schema.oid, *([sequence.owned_by_table] if sequence.owned_by_table else []))
    return "CREATE SEQUENCE"


@executes(ast.AlterSequence)
@as_generator
def alter_sequence(environment: DdlEnvironment, node: ast.AlterSequence) -> str:
    """Execute ALTER SEQUENCE with a list of options."""
    found = names.relation_to_alter(environment, node.relation, if_exists=node.if_exists)
    if found is None:
        return "ALTER SEQUENCE"
    names.require_owner(environment, found)
    if not isinstance(found, Sequence):
        raise names.not_a(found, "sequence")
    if any(option.name == "owned by" for option in node.options) and is_identity(environment, found):
        raise linked_error(environment, found, "cannot change ownership of identity sequence")
    environment.draft.put(altered(environment, found, node.options))
    return "ALTER SEQUENCE"


def altered(environment: DdlEnvironment, sequence: Sequence, options: Items[ast.SequenceOption]) -> Sequence:
    """Return the sequence record with the options applied. Without RESTART, it continues from its position."""
    changed = _with_options(environment, sequence, options, new=False)
    given, functions = {option.name for option in options}, environment.context.sequence_functions
    if given <= {"owned by"}:
        return changed
    restarts = "restart" in given
    if restarts or not functions.is_last_statement():
        changed = msgspec.structs.replace(changed, generation=new_generation(environment))
    if changes_values(sequence, changed):
        functions.prepare_sequence_change(sequence, changed, restarts=restarts)
    if restarts:
        return changed
    last, is_called = environment.context.system.sequence_position(sequence)
    _check_within("RESTART", last, changed.minimum, changed.maximum)
    return msgspec.structs.replace(changed, first=last, first_is_called=is_called)


def is_identity(environment: DdlEnvironment, sequence: Sequence) -> bool:
    """Check whether the sequence belongs to an identity column."""
    table = environment.draft.catalog.objects.get(sequence.owned_by_table)
    if not isinstance(table, Table):
        return False
    return any(column.identity and column.sequence == sequence.oid for column in table.columns)


def linked_error(environment: DdlEnvironment, sequence: Sequence, message: str) -> SqlError:
    """Return the error for a change that would separate an owned sequence from its table."""
    table = environment.draft.catalog.objects[sequence.owned_by_table]
    return SqlError("0A000", message, detail=f'Sequence "{sequence.name}" is linked to table "{table.name}".')
