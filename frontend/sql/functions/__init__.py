"""What PostgreSQL's functions compute: one module a chapter of the manual.

`frontend/builtin/procs.py` knows which functions exist, `frontend/builtin/registry.py` which of them run. The chapters register theirs
when they are imported; `load()` imports them all, so a new chapter is a new file and nothing else.

**To add a function of PostgreSQL 16** that is refused so far, write it into its chapter, with the signature that pg_proc has:

    @scalar("initcap(text)")
    def initcap(text: str) -> str: ...

`registry` tells about polymorphic functions, those that need the session, aggregates and sets. tests/frontend/sql/functions/test_every_function.py
asks a PostgreSQL about it by itself, or says what it needs for that.

**To add a function of a later PostgreSQL:**

1. `frontend/builtin/newer_functions.py`: a line with what pg_proc says of it in that release. The tests' environment has a PostgreSQL 18 (`INSTALLED_LATER` in
   loadtest/postgresql.py); its `share/postgresql/postgres.bki` has the OID.
2. Its chapter here: the function, as above.
3. `tests/compat/later.txt`: some calls with that release's answers; `tests/compat/test_newer_functions.py` records them.
4. `docs/compatibility.md`, "Functions of later releases": its name.
"""

from __future__ import annotations

from functools import cache
from importlib import import_module
from pkgutil import iter_modules


@cache
def load() -> None:
    """Import every chapter, so that the registry's tables are complete."""
    for module in iter_modules(__path__):
        import_module(f"frontend.sql.functions.{module.name}")
    for name in ("functions", "policies", "publications"):
        import_module(f"frontend.sql.system_catalog.{name}")
