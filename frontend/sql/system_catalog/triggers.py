"""Triggers in the system catalog: pg_trigger, pg_get_triggerdef, and the views of information_schema."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from frontend.builtin.keywords import quote_identifier, quote_string
from frontend.builtin.registry import scalar
from frontend.evaluation.context import Context
from frontend.sql.deparse.stored_text import shown
from frontend.sql.parser.nonstandard_strings import as_shown
from frontend.sql.system_catalog import object_ddl
from frontend.sql.system_catalog.members import member_name
from frontend.sql.system_catalog.object_names import function_to_text
from frontend.sql.system_catalog.registry import Objects, Row, rows_by_object, rows_of
from storage.catalog.objects import Relation, Routine, Table, Trigger, View

_TYPE_BITS = {"BEFORE": 2, "INSERT": 4, "DELETE": 8, "UPDATE": 16, "TRUNCATE": 32, "INSTEAD OF": 64, "AFTER": 0}


def all_triggers(objects: Objects) -> Iterator[tuple[Table | View, Trigger]]:
    """Yield (relation, trigger) for the tables and views among `objects`."""
    for item in objects:
        if isinstance(item, Table | View):
            yield from [(item, trigger) for trigger in item.triggers]


@rows_by_object("pg_catalog", "pg_trigger", keys=("tgrelid",))
def _pg_trigger(context: Context, objects: Objects) -> Iterator[Row]:
    for relation, trigger in sorted(all_triggers(objects), key=lambda pair: pair[1].oid):
        kind = trigger.per_row + sum([_TYPE_BITS[word] for word in (trigger.timing, *trigger.operations)])
        own = trigger.constraint
        yield (
            trigger.oid, relation.oid, trigger.parent, trigger.name, trigger.function, kind, trigger.enabled, False,
            trigger.foreign_table, 0, own.oid if own else 0, bool(own and own.deferrable),
            bool(own and own.initially_deferred), len(trigger.arguments), list(trigger.columns),
            "".join([f"{text}\0" for text in trigger.arguments]).encode(), shown(context.catalog, trigger.condition),
            trigger.old_table or None, trigger.new_table or None,
        )  # fmt: skip


@scalar("pg_get_triggerdef(oid)", "pg_get_triggerdef(oid,bool)", context=True)
def pg_get_triggerdef(context: Context, oid: int, pretty: bool = False) -> str | None:
    """Return the CREATE TRIGGER statement of a trigger, or None if there is none with this OID."""
    catalog = context.catalog
    found = next((pair for pair in all_triggers(catalog.mentioning(oid)) if pair[1].oid == oid), None)
    if found is None:
        return None
    relation, trigger = found

    # Only the pretty form omits a schema that is on the search path.
    update = f"UPDATE OF {object_ddl.column_list(relation.columns, trigger.columns)}" if trigger.columns else "UPDATE"
    qualified = object_ddl.qualified_name(catalog, relation)
    words = [
        "CREATE CONSTRAINT TRIGGER" if trigger.constraint else "CREATE TRIGGER",
        quote_identifier(trigger.name),
        trigger.timing,
        " OR ".join([update if operation == "UPDATE" else operation for operation in trigger.operations]),
        f"ON {object_ddl.relation_text(context, relation) if pretty else qualified}",
    ]

    # The optional clauses, in the order of the syntax. A constraint trigger shows its deferrability even by default.
    if isinstance(referenced := catalog.objects.get(trigger.foreign_table), Relation):
        words.append(f"FROM {object_ddl.relation_text(context, referenced)}")
    if trigger.constraint:
        words.append("DEFERRABLE" if trigger.constraint.deferrable else "NOT DEFERRABLE")
        words.append("INITIALLY DEFERRED" if trigger.constraint.initially_deferred else "INITIALLY IMMEDIATE")
    if trigger.old_table or trigger.new_table:
        tables = ("OLD", trigger.old_table), ("NEW", trigger.new_table)
        words += ["REFERENCING", *[f"{side} TABLE AS {quote_identifier(name)}" for side, name in tables if name]]
    words.append("FOR EACH ROW" if trigger.per_row else "FOR EACH STATEMENT")
    if trigger.condition is not None:
        condition = object_ddl.expression_text(context, trigger.condition, relation)
        words.append(f"WHEN ({object_ddl.pretty(condition) if pretty else condition})")
    return " ".join([*words, _action(context, trigger)])


def _action(context: Context, trigger: Trigger) -> str:
    routine = context.catalog.objects.get(trigger.function)
    if isinstance(routine, Routine):
        name = member_name(context.catalog, routine, context.search_path).removesuffix("()")
    else:
        name = function_to_text(trigger.function, context) or ""
    arguments = ", ".join([as_shown(context, quote_string(text)) for text in trigger.arguments])
    return f"EXECUTE FUNCTION {name}({arguments})"


@rows_of("information_schema", "triggers", from_catalog=False)
def _triggers(context: Context) -> Iterator[Row]:
    database = context.database_name
    counts = Counter[tuple[int, str, bool, str]]()
    for relation, trigger in all_triggers(context.catalog.objects.values()):
        schema = object_ddl.schema_name(context.catalog, relation)
        condition = shown(context.catalog, trigger.condition) if context.principal.owns(relation) else None
        for operation in trigger.operations:
            counts[group := (relation.oid, operation, trigger.per_row, trigger.timing)] += 1
            if operation != "TRUNCATE":  # The SQL standard has no such triggers.
                yield (
                    database, schema, trigger.name, operation, database, schema, relation.name, counts[group],
                    condition and object_ddl.expression_text(context, condition), _action(context, trigger),
                    "ROW" if trigger.per_row else "STATEMENT", trigger.timing, trigger.old_table or None,
                    trigger.new_table or None, None, None, None,
                )  # fmt: skip


@rows_of("information_schema", "triggered_update_columns")
def _triggered_update_columns(context: Context) -> Iterator[Row]:
    database = context.database_name
    for relation, trigger in all_triggers(context.catalog.objects.values()):
        schema = object_ddl.schema_name(context.catalog, relation)
        for number in trigger.columns:
            yield database, schema, trigger.name, database, schema, relation.name, relation.columns[number - 1].name
