"""The modules that are mutated, and their nearest tests."""

from __future__ import annotations

from typing import NamedTuple


class Target(NamedTuple):
    """Files of a package, and pytest arguments relative to tests/. Both are separated by white space."""

    modules: str
    tests: str


def _scripts(names: str) -> str:
    return " ".join([f"compat/test_sql.py::test_script[{name}-simple]" for name in names.split()])


TARGETS = {
    "journal": Target(
        "adjudication/adjudicator.py adjudication/conflict_keys.py log/raft_log.py log/segment.py log/fsync.py",
        "journal/adjudication journal/log",
    ),
    "storage": Target(
        "mvcc/store.py mvcc/scans.py mvcc/garbage.py cache/read_cache.py ranges/range_map.py",
        """storage/test_view.py storage/test_corruption.py storage/cache storage/mvcc
        storage/ranges/test_placement.py storage/ranges/test_range_map.py""",
    ),
    "frontend/transaction": Target(
        "transaction.py write_buffer.py visibility.py read_set.py proposals.py",
        """frontend/transaction frontend/sql/test_write_only_buffer.py
        compat/test_interleavings.py::test_fixed_interleaving_matches_postgresql """
        + _scripts("transactions transactional_ddl foreign_keys triggers"),
    ),
    "frontend/locks": Target(
        "table.py",
        "frontend/transaction compat/test_interleavings.py::test_fixed_interleaving_matches_postgresql",
    ),
    "frontend/access": Target(
        "acl.py memberships.py privileges.py",
        "frontend/access compat/test_visibility.py frontend/session/test_history_privilege.py "
        + _scripts("roles row_security routine_privileges type_privileges view_privileges"),
    ),
}
