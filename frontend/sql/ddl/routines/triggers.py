"""CREATE, ALTER, DROP and COMMENT ON TRIGGER, and ALTER TABLE … ENABLE or DISABLE TRIGGER.

A trigger is stored in the record of its table or view, so changing it conflicts with concurrent writers. A constraint
trigger also holds its constraint. `frontend.sql.compiler.triggers` fires them.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Any

from msgspec.structs import replace

from frontend.access.privileges import denied
from frontend.builtin.installed_extensions import installed_functions
from frontend.builtin.keywords import quote_identifier
from frontend.builtin.lookup import functions_named
from frontend.errors import SqlError, unsupported
from frontend.evaluation.trigger_data import BUILTIN_TRIGGERS
from frontend.sql.binder.scopes import SYSTEM_COLUMNS
from frontend.sql.binder.statement import StatementBinding
from frontend.sql.binder.triggers import bind_condition
from frontend.sql.ddl import names
from frontend.sql.ddl.environment import DdlEnvironment, as_generator, executes
from frontend.sql.ddl.kinds import ObjectKind, implements, missing_on_relation, skip_missing
from frontend.sql.ddl.stored.canonical import Word, canonical_text
from frontend.sql.parser import ast
from frontend.sql.plan import logical
from frontend.sql.plan.required_privileges import check_functions
from frontend.sql.plan.walk import rewrite
from frontend.sql.plan.walk import walk as walk_bound
from frontend.sql.system_catalog import registry
from frontend.types import oids
from storage.catalog.objects import FIRST_USER_OID, Constraint, MaterializedView, Relation, Table, Trigger, View
from storage.catalog.partitions import column_numbers, partitions_of, references_to, subtree

_ORDER = ("INSERT", "DELETE", "UPDATE", "TRUNCATE")
"""The order in which PostgreSQL prints a trigger's operations."""


@executes(ast.CreateTrigger)
@as_generator
def create_trigger(environment: DdlEnvironment, node: ast.CreateTrigger) -> str:
    """Execute CREATE [OR REPLACE] [CONSTRAINT] TRIGGER."""
    principal, draft = environment.context.principal, environment.draft
    relation = _relation(environment, node.relation)
    _check_relation(node, relation)
    referenced = None if node.referenced is None else names.require_relation(environment, node.referenced)
    principal.require_relation(relation, "t")
    if isinstance(referenced, Table | View):
        principal.require_relation(referenced, "t")
    if node.per_row and isinstance(relation, Table):  # Each partition gets a copy.
        for partition in subtree(draft.catalog, relation):
            principal.require_relation(partition, "t")

    _check_form(node)
    tables = _transition_tables(node, relation)
    condition, condition_columns = _condition(environment, node, relation)
    function = _function(environment, node.function)

    # OR REPLACE can replace only an ordinary trigger: not a constraint trigger, nor the copy of a parent's.
    old = find_trigger(relation, node.name)
    if old is not None and not node.replace:
        raise SqlError("42710", f'trigger "{node.name}" for relation "{relation.name}" already exists')
    if old is not None and old.constraint is not None:
        raise SqlError("42710", f'trigger "{node.name}" for relation "{relation.name}" is a constraint trigger')
    if old is not None and old.parent:
        message = f'trigger "{node.name}" for relation "{relation.name}" is an internal or a child trigger'
        raise SqlError("42710", message)

    # A constraint trigger also takes a name among the table's constraints.
    constraint = None
    if node.is_constraint:
        if isinstance(relation, Table) and any(each.name == node.name for each in relation.all_constraints):
            raise SqlError("42710", f'constraint "{node.name}" for relation "{relation.name}" already exists')
        constraint = Constraint(
            oid=draft.new_oid(relation.oid),
            name=node.name,
            kind="t",
            deferrable=node.deferrable,
            initially_deferred=node.initially_deferred,
        )
    timing: Any = node.timing
    trigger = Trigger(
        oid=draft.new_oid(relation.oid) if old is None else old.oid,
        name=node.name,
        function=function,
        timing=timing,
        operations=tuple([operation for operation in _ORDER if operation in node.operations]),
        per_row=node.per_row,
        columns=_columns(relation, node.columns),
        condition=condition,
        condition_columns=condition_columns,
        arguments=tuple(node.arguments),
        old_table=tables.get("old", ""),
        new_table=tables.get("new", ""),
        constraint=constraint,
        foreign_table=0 if referenced is None else referenced.oid,
        comment=None if old is None else old.comment,
    )
    if node.replace and node.per_row and isinstance(relation, Table):  # The copy replaces a partition's own trigger.
        for partition in subtree(draft.catalog, relation)[1:]:
            own = find_trigger(partition, node.name)
            if own is not None and not own.parent and own.constraint is None:
                put_triggers(environment, partition, [each for each in partition.triggers if each is not own])
    put_triggers(environment, relation, [*[each for each in relation.triggers if each is not old], trigger])

    # A concurrent DROP of the function, of its extension or of the referenced table must conflict.
    draft.rely_on(*[oid for oid in (function, trigger.foreign_table) if oid >= FIRST_USER_OID])
    draft.rely_on(*[extension.oid for extension, proc in installed_functions(draft.catalog) if proc.oid == function])
    return "CREATE TRIGGER"


def _relation(environment: DdlEnvironment, name: ast.RelationName) -> Table | View:
    found = names.require_relation(environment, name)
    if not isinstance(found, Table | View) or isinstance(found, MaterializedView):
        detail = names.unsupported_detail(found)
        raise SqlError("42809", f'relation "{found.name}" cannot have triggers', detail=detail)
    return found


def _check_relation(node: ast.CreateTrigger, relation: Table | View) -> None:
    is_view, is_instead = isinstance(relation, View), node.timing == "INSTEAD OF"
    for wrong, detail in (
        (not is_view and is_instead, "Tables cannot have INSTEAD OF triggers."),
        (is_view and node.per_row and not is_instead, "Views cannot have row-level BEFORE or AFTER triggers."),
        (is_view and "TRUNCATE" in node.operations, "Views cannot have TRUNCATE triggers."),
    ):
        if wrong:
            raise SqlError("42809", f'"{relation.name}" is a {relation.kind_name}', detail=detail)


def _check_form(node: ast.CreateTrigger) -> None:
    is_instead = node.timing == "INSTEAD OF"
    for wrong, message in (
        (node.per_row and "TRUNCATE" in node.operations, "TRUNCATE FOR EACH ROW triggers are not supported"),
        (is_instead and not node.per_row, "INSTEAD OF triggers must be FOR EACH ROW"),
        (is_instead and node.condition is not None, "INSTEAD OF triggers cannot have WHEN conditions"),
        (is_instead and node.columns, "INSTEAD OF triggers cannot have column lists"),
    ):
        if wrong:
            raise SqlError("0A000", message)


def _transition_tables(node: ast.CreateTrigger, relation: Table | View) -> dict[str, str]:
    """Check the REFERENCING clause, and return its names by "old" and "new"."""
    tables: dict[str, str] = {}
    for side, kind, name in node.transitions:
        # The checks are in the order of PostgreSQL's CreateTrigger: first the kind of relation.
        if kind == "row":
            raise SqlError(
                "0A000",
                "ROW variable naming in the REFERENCING clause is not supported",
                hint="Use OLD TABLE or NEW TABLE for naming transition tables.",
            )
        if isinstance(relation, View):
            detail = "Triggers on views cannot have transition tables."
            raise SqlError("42809", f'"{relation.name}" is a view', detail=detail)
        if node.per_row and relation.partition_key is not None:
            detail = "ROW triggers with transition tables are not supported on partitioned tables."
            raise SqlError("0A000", f'"{relation.name}" is a partitioned table', detail=detail)
        if node.per_row and relation.parent:
            raise SqlError("0A000", "ROW triggers with transition tables are not supported on partitions")
        if node.per_row and relation.inherits:
            raise SqlError("0A000", "ROW triggers with transition tables are not supported on inheritance children")

        # Then the event. It must be a single one that has such rows: DELETE has no new rows, and INSERT no old ones.
        without, having = ("DELETE", "an INSERT") if side == "new" else ("INSERT", "a DELETE")
        several = "transition tables cannot be specified for triggers with"
        for wrong, sqlstate, message in (
            (node.timing != "AFTER", "42P17", "transition table name can only be specified for an AFTER trigger"),
            ("TRUNCATE" in node.operations, "0A000", "TRUNCATE triggers with transition tables are not supported"),
            (len(node.operations) > 1, "0A000", f"{several} more than one event"),
            (node.columns, "0A000", f"{several} column lists"),
            (
                without in node.operations,
                "42P17",
                f"{side.upper()} TABLE can only be specified for {having} or UPDATE trigger",
            ),
            (side in tables, "42P17", f"{side.upper()} TABLE cannot be specified multiple times"),
        ):
            if wrong:
                raise SqlError(sqlstate, message)
        tables[side] = name
    if len(set(tables.values())) < len(tables):
        raise SqlError("42P17", "OLD TABLE name and NEW TABLE name cannot be the same")
    return tables


def _columns(relation: Table | View, written: list[str]) -> tuple[int, ...]:
    numbers: list[int] = []
    for name in written:
        number = names.require_column(relation, name).number
        if number in numbers:
            raise SqlError("42701", f'column "{name}" specified more than once')
        numbers.append(number)
    return tuple(numbers)


def _function(environment: DdlEnvironment, parts: list[str]) -> int:
    context, name = environment.context, ".".join(parts)
    candidates = functions_named(environment.draft.catalog, context.search_path, parts)
    found = next((proc for proc in candidates if not proc.argument_types), None)
    if found is None:
        raise SqlError("42883", f"function {name}() does not exist")
    if not context.principal.may_execute(found.oid):
        raise denied("function", name)
    if found.result_type != oids.TRIGGER:
        raise SqlError("42P17", f"function {name} must return type trigger")
    if found.oid < FIRST_USER_OID and found.name not in BUILTIN_TRIGGERS:
        raise unsupported(f"the trigger function {name}")
    return found.oid


def _condition(
    environment: DdlEnvironment, node: ast.CreateTrigger, relation: Table | View
) -> tuple[str | None, tuple[int, ...]]:
    """Check the WHEN condition, and return (its stored text, the attribute numbers of the columns that it names)."""
    if node.condition is None:
        return None, ()
    for item in ast.nodes(node.condition):
        if isinstance(item, ast.ColumnReference) and item.names[-1:] and item.names[-1] in SYSTEM_COLUMNS:
            if node.timing == "BEFORE" and item.names[0] == "new":
                message = "BEFORE trigger's WHEN condition cannot reference NEW system columns"
                raise SqlError("0A000", message, position=item.position)
            raise unsupported("a system column in a trigger's WHEN condition", position=item.position)

    catalog, path = environment.draft.catalog, environment.context.search_path
    table = logical.ViewTarget.of(relation) if isinstance(relation, View) else relation
    binding = StatementBinding(catalog, path, registry, environment.context)
    binding.warns_of_path = True
    condition, old_ids, new_ids = bind_condition(binding, table, node.condition)
    if binding.parameters:
        raise SqlError("42P02", "there is no parameter $1", position=node.condition.position)
    binding.check_literals()

    # `written` is the stored spelling of each column id. A whole row is bound as a row constructor, and gets an id of
    # its own so that it is stored as `old.*` or `new.*`, and not as today's list of columns.
    written: dict[int, str] = {}
    whole_rows: dict[int, int] = {}  # The column id for each position at which OLD or NEW is written.
    named = [item for item in ast.nodes(node.condition) if isinstance(item, ast.ColumnReference)]
    for side, ids in (("old", old_ids), ("new", new_ids)):
        for column, identity in zip(table.columns, ids, strict=True):
            written[identity] = Word(f"{side}.{quote_identifier(column.name)}")
        whole = binding.new_id()
        whole_rows |= {item.position: whole for item in named if item.names[0] == side}
        written[whole] = Word(f"{side}.*")

    def as_column(item: logical.Expression) -> logical.Expression | None:
        if isinstance(item, logical.Cast) and item.type == oids.RECORD:
            return as_column(item.operand)
        if isinstance(item, logical.RowConstructor) and item.type == table.type and item.position in whole_rows:
            return logical.ColumnRef(type=item.type, id=whole_rows[item.position], position=item.position)
        return None

    condition = rewrite(condition, as_column)

    # Whether OLD and NEW may be read depends on the trigger's event and level.
    numbers = {identity: number for ids in (old_ids, new_ids) for number, identity in enumerate(ids, 1)}
    used = [item for item in walk_bound(condition) if isinstance(item, logical.ColumnRef)]
    for each in used:
        _check_reference(node, table, written[each.id][:3], numbers.get(each.id), each.position)
    text = canonical_text(condition, written, catalog, node.condition, path, keeps_qualifiers=True)
    return text, tuple(sorted({numbers[item.id] for item in used if item.id in numbers}))


def _check_reference(node: ast.CreateTrigger, table: Table, side: str, number: int | None, position: int) -> None:
    """Raise 42P17 if WHEN cannot use this column of "old" or "new". A `number` of None stands for the whole row."""
    lacking = "INSERT" if side == "old" else "DELETE"
    detail = None
    if not node.per_row:
        message = "statement trigger's WHEN condition cannot reference column values"
    elif lacking in node.operations:
        message = f"{lacking} trigger's WHEN condition cannot reference {side.upper()} values"
    else:
        generated = [each for each in table.columns if each.generated and not each.dropped]
        column = next((each for each in generated if number in (None, each.number)), None)
        if side == "old" or node.timing != "BEFORE" or column is None:
            return
        message = "BEFORE trigger's WHEN condition cannot reference NEW generated columns"
        detail = f'Column "{column.name}" is a generated column.'
        if number is None:
            detail = "A whole-row reference is used and the table contains generated columns."
    raise SqlError("42P17", message, detail=detail, position=position)


# ── existing triggers ───────────────────────────────────────────────────────────────────────────────────────────────


def find_trigger(relation: Relation, name: str) -> Trigger | None:
    """Return the relation's trigger with this name, or None."""
    triggers = relation.triggers if isinstance(relation, Table | View) else ()
    return next((trigger for trigger in triggers if trigger.name == name), None)


def require_trigger(relation: Relation, name: str) -> Trigger:
    """Return the relation's trigger with this name. Raise 42704 if there is none."""
    trigger = find_trigger(relation, name)
    if trigger is None:
        raise SqlError("42704", f'trigger "{name}" for table "{relation.name}" does not exist')
    return trigger


def put_triggers(environment: DdlEnvironment, relation: Table | View, triggers: Iterable[Trigger]) -> None:
    """Replace all triggers of a relation, and update the copies in its partitions."""
    changed = replace(relation, triggers=tuple(sorted(triggers, key=lambda trigger: trigger.name)))
    environment.draft.put(changed)
    if isinstance(changed, Table):
        for partition in changed.partitions:
            inherit_triggers(environment, changed, environment.draft.catalog.table(partition.table))


def inherit_triggers(environment: DdlEnvironment, parent: Table, child: Table) -> None:
    """Give a partition exactly one copy of each row trigger of its parent. Existing copies stay enabled or disabled."""
    # `own` begins with the partition's own triggers, and gains the copies. A copy without an original is left out.
    own = {each.name: each for each in child.triggers if not each.parent}
    copies = {each.parent: each for each in child.triggers if each.parent}
    numbers, new_oid = column_numbers(parent, child), environment.draft.new_oid
    for trigger in [each for each in parent.triggers if each.per_row]:
        if trigger.name in own:
            raise SqlError("42710", f'trigger "{trigger.name}" for relation "{child.name}" already exists')
        old = copies.get(trigger.oid)
        if old is None:  # A new copy needs the same privileges as CREATE TRIGGER.
            for relation in (child, environment.draft.catalog.objects.get(trigger.foreign_table)):
                if isinstance(relation, Table | View):
                    environment.context.principal.require_relation(relation, "t")
            check_functions(environment.context, {trigger.function})

        # A copy keeps its identity and comment, and takes all else from the original, with the partition's column
        # numbers.
        constraint = trigger.constraint and replace(
            trigger.constraint,
            oid=old.constraint.oid if old and old.constraint else new_oid(child.oid),
            parent=trigger.constraint.oid,
            comment=None,
        )
        own[trigger.name] = replace(
            trigger,
            oid=old.oid if old else new_oid(child.oid),
            columns=tuple([numbers[number] for number in trigger.columns]),
            condition_columns=tuple(sorted([numbers[number] for number in trigger.condition_columns])),
            enabled=(old or trigger).enabled,
            constraint=constraint,
            comment=old and old.comment,
            parent=trigger.oid,
        )
    if own != {each.name: each for each in child.triggers}:
        put_triggers(environment, child, own.values())


def switch_copies(environment: DdlEnvironment, table: Table, switched: Collection[int]) -> None:
    """Enable or disable the copies of the table's triggers and foreign keys with these OIDs like their originals."""
    modes = {each.oid: each.enabled for each in table.triggers if each.oid in switched}
    for child in partitions_of(environment.draft.catalog, table):
        triggers = [replace(each, enabled=modes.get(each.parent, each.enabled)) for each in child.triggers]
        keys = {each.oid: each.parent for each in child.constraints if each.parent in switched}
        keys |= {
            each.oid: each.oid for _, each in references_to(environment.draft.catalog, child) if each.oid in switched
        }
        off = {oid for oid, original in keys.items() if original in table.disabled_constraints}
        off |= set(child.disabled_constraints) - set(keys)
        changed = replace(child, triggers=tuple(triggers), disabled_constraints=tuple(sorted(off)))
        environment.draft.put(changed)
        switch_copies(environment, changed, {*keys, *[each.oid for each in triggers if each.parent in modes]})


def change_trigger(environment: DdlEnvironment, relation: Relation, trigger: Trigger, **changes: Any) -> None:
    """Replace fields of one of the relation's triggers."""
    assert isinstance(relation, Table | View)
    changed = [replace(each, **changes) if each.oid == trigger.oid else each for each in relation.triggers]
    put_triggers(environment, relation, changed)


def _owned(environment: DdlEnvironment, parts: list[str]) -> tuple[Relation, Trigger]:
    relation = names.require_relation(environment, names.relation_name(parts[:-1]))
    trigger = require_trigger(relation, parts[-1])
    names.require_owner_of_part(environment, relation)
    return relation, trigger


def _drop_trigger(environment: DdlEnvironment, parts: list[str]) -> None:
    """Execute DROP TRIGGER. `parts` is the relation's dotted name followed by the trigger's name."""
    relation, trigger = _owned(environment, parts)
    assert isinstance(relation, Table | View)
    if trigger.parent and isinstance(relation, Table):
        original = f"trigger {trigger.name} on table {environment.draft.catalog.table(relation.parent).name}"
        raise names.required_by(f"trigger {trigger.name} on table {relation.name}", original)
    put_triggers(environment, relation, [each for each in relation.triggers if each is not trigger])


@implements("trigger")
class _Triggers(ObjectKind):
    def drop(self, environment: DdlEnvironment, node: ast.Drop) -> None:
        (parts,) = node.objects
        with skip_missing(environment, node.if_exists):
            relation = names.require_relation(environment, names.relation_name(parts[:-1]))
            if node.if_exists and find_trigger(relation, parts[-1]) is None:
                raise missing_on_relation(node)
            _drop_trigger(environment, parts)

    def rename(self, environment: DdlEnvironment, node: ast.Rename) -> None:
        assert node.relation is not None
        relation = _relation(environment, node.relation)
        names.require_owner(environment, relation)
        trigger = require_trigger(relation, node.object or "")
        if trigger.parent and isinstance(relation, Table):
            parent = environment.draft.catalog.table(relation.parent)
            hint = f'Rename the trigger on the partitioned table "{parent.name}" instead.'
            raise SqlError("0A000", f'cannot rename trigger "{trigger.name}" on table "{relation.name}"', hint=hint)
        if find_trigger(relation, node.new_name) not in (None, trigger):
            raise SqlError("42710", f'trigger "{node.new_name}" for relation "{relation.name}" already exists')
        change_trigger(environment, relation, trigger, name=node.new_name)

    def comment(self, environment: DdlEnvironment, node: ast.Comment) -> None:
        change_trigger(environment, *_owned(environment, node.names), comment=node.text)


def constraint_trigger(table: Table, name: str) -> Trigger | None:
    """Return the table's trigger whose constraint has this name, or None."""
    return next((each for each in table.triggers if each.constraint and each.constraint.name == name), None)


def change_constraint(environment: DdlEnvironment, table: Table, constraint: str, **changes: Any) -> bool:
    """Replace fields of a constraint trigger's constraint. Return False if the table has none with this name."""
    trigger = constraint_trigger(table, constraint)
    if trigger is not None and trigger.constraint is not None:
        change_trigger(environment, table, trigger, constraint=replace(trigger.constraint, **changes))
    return trigger is not None


@as_generator
def _switch(environment: DdlEnvironment, oid: int, action: ast.AlterTableAction) -> None:
    """Execute ALTER TABLE … ENABLE or DISABLE TRIGGER. ALL includes foreign keys, which are triggers in PostgreSQL."""
    catalog = environment.draft.catalog
    table = catalog.table(oid)
    # The modes are those of pg_trigger.tgenabled. Without a name, the action is for USER or ALL triggers.
    mode = "D" if action.kind == "disable trigger" else {"always": "A", "replica": "R"}.get(str(action.value), "O")
    if action.name is not None:
        change_trigger(environment, table, require_trigger(table, action.name), enabled=mode)
        return
    if action.value == "all":
        # A foreign key has triggers on both of its tables, so those that reference this table count too.
        others = [each for child in table.referenced_by for each in catalog.table(child).constraints]
        keys = [each for each in table.constraints if each.kind == "f"]
        keys += [each for each in others if each.foreign_table == oid]
        if keys and not environment.context.principal.is_superuser:
            raise SqlError("42501", f'permission denied: "RI_ConstraintTrigger_{keys[0].oid}" is a system trigger')
        table = replace(table, disabled_constraints=tuple(sorted({each.oid for each in keys})) if mode == "D" else ())
    put_triggers(environment, table, [replace(each, enabled=mode) for each in table.triggers])


HANDLERS = {"enable trigger": _switch, "disable trigger": _switch}
