"""Implementations of PostgreSQL's built-in functions, with one module per chapter of the manual.

`frontend/builtin/procs.py` lists the functions that exist, and `frontend/builtin/registry.py` holds those that are
implemented. Each module registers its functions on import. `load()` imports every module in this package, so adding a
chapter only takes a new file.

**To add a PostgreSQL 16 function** that is not yet supported, write it in the module for its chapter, using its pg_proc
signature:

    @scalar("initcap(text)")
    def initcap(text: str) -> str: ...

See `registry` for polymorphic functions, functions that need the session, aggregates and set-returning functions.
tests/frontend/sql/functions/test_every_function.py automatically compares the new function with a real PostgreSQL, or
reports what it needs in order to do so.

**To add a function from a later PostgreSQL release:**

1. Add its pg_proc entry from that release to `frontend/builtin/newer_functions.py`. The test environment includes
   PostgreSQL 18 (`INSTALLED_LATER` in loadtest/postgresql.py), whose `share/postgresql/postgres.bki` has the OID.
2. Implement it in this package, as above.
3. Add some calls and that release's results to `tests/compat/later.txt`. `tests/compat/test_newer_functions.py` records
them.
4. List its name in `docs/reference/compatibility.md` under "Functions from later releases".
"""

from __future__ import annotations

from functools import cache

from frontend.modules import import_all


@cache
def load() -> None:
    """Import every module that implements SQL functions, so that the registry is complete."""
    import_all(__name__)
    import_all("frontend.sql.system_catalog")
