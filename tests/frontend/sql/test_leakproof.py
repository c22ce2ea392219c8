"""No comparison that the planner takes for leakproof can fail, because its error would reveal a hidden row.

Method: store the hostile texts that each type accepts, and apply every such operator to all pairs of those values.
"""

from __future__ import annotations

from functools import cache

import pytest

from frontend.sql.planner.leakproof import COMPARISONS, _always_compares
from frontend.types.registry import is_supported
from tests.frontend.sql.functions.test_hostile_arguments import TEXTS
from tests.server import Server
from tests.soak import SOAK

NESTED = ["[" * 9000 + "]" * 9000, "a&" * 9000 + "a"]


@pytest.mark.long
def test_leakproof_comparisons_never_fail() -> None:
    @cache
    def table(name: str) -> str:
        values = f"select t::{name} v from unnest(%s::text[]) t where pg_input_is_valid(t, %s) limit 60"
        connection.execute(f"create table t{(number := table.cache_info().currsize)} (v {name})".encode())
        connection.execute(f"insert into t{number} {values}".encode(), [NESTED + TEXTS, name])
        return f"t{number}"

    with Server() as node, node.connect(options="-c timezone=Pacific/Apia") as connection:
        operators = connection.execute(
            "select oprname, oprleft, oprright, format_type(oprleft, -1), format_type(oprright, -1), proleakproof "
            "from pg_operator join pg_proc p on p.oid = oprcode where oprname = any(%s)",
            [list(COMPARISONS) if SOAK else ["<"]],
        ).fetchall()
        for operator, *types, left, right, is_declared in operators:
            if all(is_supported(each) and (is_declared or _always_compares(each)) for each in types):
                query = f"select count(a.v {operator} b.v) from {table(left)} a, {table(right)} b"
                assert connection.execute(query.encode()).fetchone() != (0,), (left, right)
    assert table.cache_info().currsize > 20
