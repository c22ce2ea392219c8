"""Goal: objects that an earlier release has stored keep working with the extension members of this one.

Method: create the object while the rule that now prevents it is patched out, and then use it.
"""

from __future__ import annotations

import pytest

from frontend.errors import SqlError
from frontend.sql.ddl import invariants
from frontend.sql.ddl.table_parts import indexes
from storage.catalog.objects import Index
from tests.frontend.sql.ddl_node import Node
from tests.frontend.sql.ddl_node import TestSession as Session

OWN = "FUNCTION int4_dist(int, int) RETURNS int LANGUAGE sql AS 'SELECT 7'"


def test_a_routine_hides_a_function_that_its_extension_gained(monkeypatch: pytest.MonkeyPatch) -> None:
    session = Session(Node())
    session.execute("CREATE EXTENSION btree_gist")
    with monkeypatch.context() as patch:
        patch.setattr(invariants, "check", lambda *_: None)
        session.execute(f"CREATE {OWN}")
    session.execute("CREATE EXTENSION intarray; CREATE VIEW calling AS SELECT int4_dist(1, 3)")
    with pytest.raises(SqlError, match="other objects depend on it"):
        session.execute("DROP FUNCTION int4_dist(int, int)")
    session.execute("DROP FUNCTION int4_dist(int, int) CASCADE")
    assert session.execute("SELECT int4_dist(1, 3)") == [["2"]]
    with pytest.raises(SqlError, match="already exists with same argument types"):
        session.execute(f"CREATE {OWN}")
    with pytest.raises(SqlError, match="already exists with same argument types"):
        session.execute(f"DROP EXTENSION btree_gist; CREATE {OWN}; CREATE EXTENSION btree_gist")


def test_an_index_keeps_the_structure_of_its_entries(monkeypatch: pytest.MonkeyPatch) -> None:
    session = Session(Node())
    session.execute("CREATE EXTENSION btree_gist; CREATE TABLE t (c pg_lsn, other varchar(5))")
    with monkeypatch.context() as patch:
        patch.setattr(indexes, "_operator_class", lambda *_: (None, {}))
        patch.setattr(indexes, "_structure", lambda *_: "")
        session.execute("CREATE INDEX ON t USING gist (c)")
    session.execute("ALTER TABLE t ALTER other TYPE varchar(9)")
    assert [each.structure for each in session.catalog.all_of(Index)] == [""]
