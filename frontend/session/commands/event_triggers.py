"""Fires the event triggers of a DDL statement.

    ddl_command_start ──▶ the statement (table_rewrite) ──▶ sql_drop, ddl_command_end

These are three statements of a compound one, like those of a DO block. Each has its own snapshot and is retried by
itself, so a wait for a table lock does not fire the first triggers again, and a conflict in the last ones does not
repeat a rewrite. Like privileges, the triggers are those of the newest catalog.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from functools import partial
from typing import TYPE_CHECKING, TypeVar

from frontend.evaluation.ddl_report import DdlEvent, DdlReport
from frontend.offload.tasks import Signal
from frontend.session.commands import routines
from frontend.session.commands.ddl import require_alone
from frontend.sql.ddl.command_tags import event_tag
from frontend.sql.parser import ast

if TYPE_CHECKING:
    from frontend.session.state.client import Client

Value = TypeVar("Value")
Attempt = Callable[[DdlReport | None], Generator[Signal, None, Value]]


class EventTriggers:
    """The event triggers of one execution of a statement.

    Attributes:
        tag: TG_TAG, or "" if no trigger can fire.
    """

    def __init__(self, client: Client, node: ast.Statement) -> None:
        self._client, self._node = client, node
        block = client.block
        # Under READ COMMITTED, a routine has already waited for this statement's snapshot.
        if block.transaction is not None and not (block.transaction.is_read_committed and block.statement.is_nested):
            client.context.catch_up()
        enabled = [each for each in block.authority.event_triggers.values() if each.enabled != "D"]
        self.tag = event_tag(node) if enabled and not block.modes.read_only else ""
        is_reported = self.tag and any(each.event != "ddl_command_start" for each in enabled)
        self._report = DdlReport() if is_reported else None

    def execute[Value](self, attempt: Attempt[Value]) -> Generator[Signal, None, Value]:
        """Run the statement between its triggers, and return the result of `attempt`, which fills a report."""
        client, block = self._client, self._client.block

        def steps() -> Generator[Signal, None, Value]:
            yield from self.start()
            result = yield from self.run(attempt)
            yield from self.end()
            return result

        if not self.tag or block.statement.is_nested or block.statement.compounds or require_alone(client, self._node):
            return (yield from steps())
        result: Value = yield from client.runner.execute(steps, is_compound=True)
        client.portals.savepoint_released(len(block.savepoints))
        return result

    def start(self) -> Generator[Signal]:
        """Fire ddl_command_start."""
        yield from self._as_statement([DdlEvent("ddl_command_start", self.tag, self._report and DdlReport())])

    def run[Value](self, attempt: Attempt[Value]) -> Generator[Signal, None, Value]:
        """Run the statement itself."""

        def reporting() -> Generator[Signal, None, Value]:
            if self._report is not None:
                self._report = DdlReport(fire_rewrites=self._fire_rewrites if _rewrites_once(self._node) else None)
            return attempt(self._report)

        result: Value = yield from self._client.runner.execute(reporting)
        return result

    def end(self) -> Generator[Signal]:
        """Fire the triggers that follow the statement."""
        if (report := self._report) is not None:
            names = ["sql_drop"] * (report.dropped is not None) + ["ddl_command_end"]
            yield from self._as_statement([*self._rewrites(), *[DdlEvent(name, self.tag, report) for name in names]])

    def _rewrites(self) -> list[DdlEvent]:
        assert self._report is not None
        rewrites, self._report.rewrites = self._report.rewrites, {}
        return [DdlEvent("table_rewrite", self.tag, self._report, *each) for each in rewrites.items()]

    def _fire_rewrites(self) -> None:
        self._fire(self._rewrites())

    def _as_statement(self, events: list[DdlEvent]) -> Generator[Signal]:
        client = self._client
        if self.tag and any(map(self._functions, events)):
            yield from client.runner.execute(partial(routines.as_steps, partial(self._fire, events)))
            if client.block.statement.is_nested:  # A function may have waited, and has seen newer definitions.
                client.block.advance_nested(client.context.routines.depth)

    def _fire(self, events: list[DdlEvent]) -> None:
        self._client.block.current()
        for event in events:
            for function in self._functions(event):
                routines.of(self._client).fire_event_trigger(function, event)

    def _functions(self, event: DdlEvent) -> list[int]:
        """Return the OIDs of the functions to call, in the order of the triggers' names."""
        client = self._client
        modes = "AR" if client.settings.get("session_replication_role") == "replica" else "AO"
        return [
            each.function
            for _, each in sorted(client.block.authority.event_triggers.items())
            if each.event == event.name and each.enabled in modes and (not each.tags or event.tag in each.tags)
        ]


def _rewrites_once(node: ast.Statement) -> bool:
    """Check whether a table's first rewrite is its only one. table_rewrite fires once, with all the reasons."""
    kinds: list[str] = [each.kind for each in node.actions] if isinstance(node, ast.AlterTable) else []
    return sum(map(kinds.count, ("add column", "set logged", "set unlogged"))) + ("alter column type" in kinds) < 2
