"""A node whose primary keys are all indexes beside the rows, as those are that are added to a table with rows.

`python -m tests.keys_beside start …` is `boreal start …`. With `KEYS_BESIDE=1` in the environment the tests use it (`tests/conftest.py`).
"""

from __future__ import annotations

import msgspec

from deploy.cli import main
from frontend.sql.ddl import rewrite
from frontend.sql.ddl.environment import DdlEnvironment
from storage.catalog import Table


def _beside(environment: DdlEnvironment, table: Table) -> tuple[Table]:
    return (msgspec.structs.replace(table, next_index_id=table.next_index_id + 1),)


if __name__ == "__main__":
    rewrite.under_primary_key = _beside
    main()
