"""A node for the tests of `dsql-strict`, with a clock that tests can advance and with lower limits on object counts.

`python -m tests.compat.dsql_node start …` is `boreal start …`. The clock is ahead by as many seconds as the file
`$TEST_CLOCK_FILE` has bytes. The other limits keep DSQL's values.
"""

from __future__ import annotations

import os
from time import monotonic

from deploy.server.node import secondary_process, secondary_supervisor
from deploy.tools.cli import main as cli
from frontend.session.state import strict
from frontend.sql.dsql import rules, transaction

OBJECTS_MAX = 40
"""In place of the limits on schemas, tables, views and sequences. Creating 12,000 objects would take too long."""


def _install() -> None:
    transaction.clock = lambda: monotonic() + os.path.getsize(os.environ["TEST_CLOCK_FILE"])
    strict.CHECK_SECONDS = 0.05
    for rule in rules.OBJECT_COUNTS:
        rule.maximum = min(rule.maximum, OBJECTS_MAX)


def main(parent: int) -> None:
    """Run a worker of the process `parent`."""
    _install()
    secondary_process.main(parent)


if __name__ == "__main__":
    _install()
    secondary_supervisor.PROCESS_MODULE = "tests.compat.dsql_node"
    cli.main()
