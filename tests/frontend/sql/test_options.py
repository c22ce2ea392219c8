"""No statement option is silently ignored.

Goal: if a statement succeeds, the server has examined every option that the client specified.

Method: options.sql, a script of statements with many options, runs on a node that records which syntax tree fields are
read (watched_node.py). A field that the client set but that was not read during execution fails the test, unless
`HARMLESS` explains why it has no effect. A parenthesized option list counts as one field; the modules that process such
lists reject unknown names.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.compat.differential import Side, parse_script
from tests.server import Server

SCRIPT = Path(__file__).with_name("options.sql")

HARMLESS = {
    "AlterDomain.cascade": "nothing depends on a domain's constraint",
    "AlterEnum.if_not_exists": "the label is new",
    "AlterTable.only": "there are no inheritance children",
    "AlterTableAction.if_exists": "read where it is missing, and nothing was",
    "AlterTableAction.if_not_exists": "the column is new",
    "AlterTableAction.name": "ADD COLUMN has it in its column, too",
    "AlterTableAction.number": "statistics of an index's expression are as good as any",
    "AlterTableAction.value": "the same",
    "Cast.literal": "how it was written, for printing",
    "Constant.kind": "settings take any literal as text",
    "CreateExtension.cascade": "no extension needs another one",
    "CreateExtension.if_not_exists": "the extension is new",
    "CreateIndex.if_not_exists": "the index is new",
    "CreateIndex.only": "there are no partitions",
    "CreateSchema.if_not_exists": "the schema is new",
    "CreateTable.if_not_exists": "the table is new",
    "CreateView.replace": "the view is new",
    "DeclareCursor.insensitive": "every cursor is",
    "Drop.concurrently": "DROP never waits for other sessions",
    "Drop.if_exists": "read where something is missing",
    "FunctionItem.rows_from": "how it was written, for printing",
    "GrantRole.granted_by": "no grantor is kept for memberships",
    "Lock.nowait": "read only for lock modes that can conflict",
    "Locking.wait": "no other session holds a row lock in this test",
    "TableItem.only": "there are no inheritance children",
}


class WatchedServer(Server):
    """A node that reports the syntax tree fields that were never read."""

    def start(self) -> None:
        self.environment["TEST_UNREAD"] = str(self.report)
        self.module = "tests.frontend.sql.watched_node"
        self.may_fork = False
        super().start()

    @property
    def report(self) -> Path:
        return self.directory / "unread"


@pytest.fixture
def watched(tmp_path: Path) -> Iterator[WatchedServer]:
    with WatchedServer(tmp_path) as server:
        yield server


@pytest.mark.long
def test_every_option_is_read_or_rejected(watched: WatchedServer) -> None:
    side = Side(watched.dsn, "options", "simple")
    succeeded = set()
    for query in parse_script(SCRIPT.read_text()):
        if not any(result.error for result in side.ask(query).results):
            succeeded.add(query.sql)
    side.close()  # closing runs one more statement, which flushes the report for the previous ones
    ignored = {
        f"{field} ({value}) in {text}"
        for text, found in map(json.loads, watched.report.read_text().splitlines())
        if text in succeeded
        for field, value in found.items()
        if field not in HARMLESS
    }
    assert not ignored, "\n".join(sorted(ignored))
    assert len(succeeded) > 100, f"the script no longer runs: {len(succeeded)} statements succeeded"
