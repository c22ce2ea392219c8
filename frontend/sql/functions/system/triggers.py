"""pg_trigger_depth, and the trigger function suppress_redundant_updates_trigger."""

from __future__ import annotations

from frontend.builtin.registry import scalar
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.evaluation.trigger_data import BUILTIN_TRIGGERS, Row, TriggerData
from storage.encoding.rows import row_encoder


@scalar("pg_trigger_depth()", context=True)
def pg_trigger_depth(context: Context) -> int:
    return len(context.firing)


def suppress_redundant_updates(context: Context, data: TriggerData, old: Row | None, new: Row | None) -> Row | None:
    """Skip an update that would store the same bytes again."""
    for wrong, when in (
        (data.operation != "UPDATE", "on update"),
        (data.when != "BEFORE", "before update"),
        (data.level != "ROW", "for each row"),
    ):
        if wrong:
            raise SqlError("39P01", f"suppress_redundant_updates_trigger: must be called {when}")
    assert old is not None
    assert new is not None
    encode = row_encoder(data.relation.columns)
    return None if encode(old) == encode(new) else new


BUILTIN_TRIGGERS["suppress_redundant_updates_trigger"] = suppress_redundant_updates
