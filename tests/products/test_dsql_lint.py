"""The rules of dsql-strict refuse what AWS's dsql-lint refuses, among all the statements of the SQL tests.

The reverse does not hold, because dsql-lint knows only the most common refusals.
"""

from __future__ import annotations

import json
import subprocess
from collections import defaultdict
from contextlib import suppress
from itertools import batched
from pathlib import Path

import pytest

from frontend.errors import SqlError
from frontend.sql.dsql.checks import syntax_refusals
from frontend.sql.parser.statements import parse
from tests.compat.dsql_cases import ACCEPTED, REFUSED
from tests.products.products import Product, environment

LINT = Product("dsql_lint", "lint.py", ("dsql-lint==0.2.22",))
SCRIPTS = Path(__file__).parents[1] / "compat"

DIFFERENCES = {
    "parse_error": "Its parser lacks much of PostgreSQL's syntax.",
    "numeric_bounds": "Boreal reports PostgreSQL's own error.",
    **dict.fromkeys(
        [
            "unsupported_create_function_non_sql", "unsupported_create_trigger", "unsupported_drop_trigger",
            "unsupported_savepoint", "unsupported_release_savepoint", "unsupported_rollback_to_savepoint",
        ],
        "DSQL's user guide lists them since December 2026.",
    ),
    **dict.fromkeys(["unsupported_alter_role_set", "unsupported_alter_user"], "AWS's sample for TypeORM sets one."),
    "unsupported_alter_index": "Its own grammar, which comes from a live cluster, has ALTER INDEX … RENAME.",
    "index_using": "Probes show that DSQL accepts USING btree_index.",
}  # fmt: skip
"""Why Boreal may accept a statement that breaks one of dsql-lint's rules."""


def accepted_statements() -> list[str]:
    """Return the statements of the tests against which no rule on syntax objects."""
    lines = [line for script in sorted(SCRIPTS.glob("sql*/*.sql")) for line in script.read_text().splitlines()]
    accepted = []
    for text in dict.fromkeys([*ACCEPTED, *[case.sql for case in REFUSED], *lines]):
        with suppress(SqlError):  # The line is a part of a statement, or a test of a syntax error.
            statements = parse(text)
            if len(statements) != 1 or getattr(statements[0].statement, "standard_body", None):
                continue  # The body of a function is checked when it runs.
            if not any(syntax_refusals(statements[0].statement)):
                accepted.append(text)
    return accepted


@pytest.mark.release
@pytest.mark.timeout(1200)
def test_what_dsql_lint_refuses_is_refused(tmp_path: Path) -> None:
    statements = accepted_statements()
    assert len(statements) > 5000
    for number, text in enumerate(statements):
        (tmp_path / str(number)).write_text(text)

    missed = defaultdict(list)
    for numbers in batched(range(len(statements)), 1000, strict=False):
        command = [str(environment(LINT) / "bin" / "dsql-lint"), "--format", "json", *map(str, numbers)]
        report = json.loads(subprocess.run(command, cwd=tmp_path, capture_output=True, check=False).stdout)
        for file in report["files"]:
            for diagnostic in file["diagnostics"]:
                missed[diagnostic["rule"]].append(statements[int(file["file"])])

    unexplained = [f"{rule}: {text}" for rule, texts in missed.items() if rule not in DIFFERENCES for text in texts[:6]]
    assert not unexplained, "\n".join(unexplained)
    assert missed.keys() == DIFFERENCES.keys()
