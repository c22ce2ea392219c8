"""The table of object kinds is complete, and what the server knows of one kind stays in five files.

The tests read the table, and search the server's source text for statistics objects, the example in CONTRIBUTING.md.
"""

import re
from pathlib import Path
from typing import get_args

from frontend.sql.system_catalog import registry
from storage.catalog.objects import TRAITS, CatalogObject

ROOT = Path(__file__).parents[3]

_MENTION = re.compile(
    r"(CREATE|ALTER|DROP) STATISTICS|\b3381\b"  # the OID of pg_statistic_ext
    r'|(?i:(extended|create|alter)_?statistics|"(create|alter) statistics"|statistics[ _]?obj|statistic_ext\b)'
)
_OTHER_USES_OF_KEYWORD = {
    "deploy/server/node/sql_part.py": 1,  # the name of a directory
    "frontend/sql/parser/commands/alter_table.py": 2,  # ALTER COLUMN … SET STATISTICS
    "frontend/sql/parser/commands/objects.py": 2,  # the list of PostgreSQL's kinds, supported or not
    "frontend/sql/parser/commands/tables.py": 1,  # the list of PostgreSQL's options for LIKE
}


def test_five_files_know_of_statistics_objects() -> None:
    found = set()
    for package in ("journal", "storage", "frontend", "deploy"):
        for path in (ROOT / package).rglob("*.py"):
            name, text = str(path.relative_to(ROOT)), path.read_text()
            if _MENTION.search(text) or text.count('"statistics"') > _OTHER_USES_OF_KEYWORD.get(name, 0):
                found.add(name)
    assert len(found) == 5, sorted(found)
    guide = (ROOT / "CONTRIBUTING.md").read_text()
    assert not [name for name in found if name not in guide]


def test_every_record_has_traits() -> None:
    assert set(TRAITS) == set(get_args(CatalogObject))
    assert all(registry.find("pg_catalog", traits.system_catalog) for traits in TRAITS.values())
