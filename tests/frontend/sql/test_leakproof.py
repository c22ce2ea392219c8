"""No comparison that the planner takes for leakproof can fail, because its error would reveal a hidden row.

Method: store the hostile texts that each type accepts, and apply every such operator to all pairs of those values.
"""

from __future__ import annotations

from functools import cache
from itertools import product

import psycopg
import pytest

from frontend.sql.planner.leakproof import COMPARISONS, _always_compares, _leakproof_functions
from frontend.types.registry import is_supported
from tests.frontend.sql.functions.test_hostile_arguments import TEXTS
from tests.server import Server
from tests.tiers import FUZZ

NESTED = ["[" * 9000 + "]" * 9000, "a&" * 9000 + "a"]


@pytest.mark.fuzz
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
            "select oprname, oprleft, oprright, format_type(oprleft, -1), format_type(oprright, -1), p.oid "
            "from pg_operator join pg_proc p on p.oid = oprcode where oprname = any(%s)",
            [list(COMPARISONS) if FUZZ else ["<"]],
        ).fetchall()
        for operator, *types, left, right, function in operators:
            is_declared = function in _leakproof_functions()
            if all(is_supported(each) and (is_declared or _always_compares(each)) for each in types):
                query = f"select count(a.v {operator} b.v) from {table(left)} a, {table(right)} b"
                assert connection.execute(query.encode()).fetchone() != (0,), (left, right)
    assert table.cache_info().currsize > 20


@pytest.mark.long
@pytest.mark.parametrize(("kind", "huge"), [("circle", "0,0,1e200"), ("lseg", "-1e308,0,1e308,0")])
def test_an_overflowing_size_does_not_reveal_a_hidden_row(kind: str, huge: str) -> None:
    """PostgreSQL 16 declares these comparisons leakproof, and has this leak."""
    with Server() as node, node.connect() as connection:
        connection.execute(
            f"create table t as select 2 id, '{huge}'::{kind} shape; "
            "create view v with (security_barrier) as select * from t where id % 2 = 1".encode()
        )
        for operator in ("<", "<=", ">", ">=", "=", "<>"):
            query = f"select from v where id >= 2 and shape {operator} '{huge}'"
            assert connection.execute(query.encode()).fetchall() == []


HIDDEN = """
create collation nd (provider = icu, locale = 'und', deterministic = false); create extension citext;
create table t as select id, 'a' s from generate_series(1, 2) id;
create view v with (security_barrier) as select * from t where id % 2 = 1
"""
FORMS = ["x < y", "x = y", "x ^@ y", "x in (y, 'b')", "x is distinct from y", "x = any('{b}')", "(x, 1) < (y, 2)"]


@pytest.mark.long
def test_no_collation_makes_a_condition_fail_on_a_hidden_row() -> None:
    with Server() as node, node.connect() as connection:
        connection.execute(HIDDEN)
        functions = connection.execute(
            "select proname || '(x, y) is null', proargtypes[0]::regtype::text, proargtypes[1]::regtype::text "
            "from pg_proc where proleakproof and pronargs = 2 and proargtypes[0] in (19, 25, 1042)"
        ).fetchall()
        operators = [(form, name, name) for form in FORMS for name in ("text", "bpchar", "name", "citext")]
        ran_count = 0
        for (condition, left, right), (one, other) in product(functions + operators, [("C", "POSIX"), ("nd", "nd")]):
            rows = f'select id, s::{left} collate "{one}" x, s::{right} collate "{other}" y from v'
            try:
                connection.execute(f"select from ({rows}) z where id <> 3 or {condition}".encode())
            except psycopg.NotSupportedError, psycopg.errors.IndeterminateCollation:
                continue  # It fails without any row.
            connection.execute(f"select from ({rows}) z where id <> 2 or {condition}".encode())
            ran_count += 1
        assert ran_count > 100


PROBE = "(select id from v where id >= g and id <= g and id > y)"
OUTER = [
    f"select from (select g, tell(g) y from generate_series(2, 9) g) o where 1 = {PROBE}",
    f"select from generate_series(2, 9) g join lateral (select h, tell(g) y from k where h = g) o on h + 5 = {PROBE}",
    f"select from (values (2), (4)) z (g) join (select h, tell(h) y from k) o on h = g and h + 5 = {PROBE}",
    f"select from (select h g, tell(h) y from k left join t on false where h < 9) o order by {PROBE} limit 1",
]


@pytest.mark.long
@pytest.mark.parametrize("query", OUTER)
def test_hidden_rows_do_not_decide_whether_an_outer_column_is_computed(query: str) -> None:
    with Server() as node, node.connect() as connection:
        connection.execute(
            f"{HIDDEN}; create table k (h int primary key); insert into k select generate_series(2, 999); analyze k; "
            "create function tell(int) returns int stable language plpgsql as "
            "$$ begin raise notice '%', $1; return 0; end $$"
        )
        notices: list[set[str | None]] = []
        connection.add_notice_handler(lambda notice: notices[-1].add(notice.message_primary))
        for hidden in (2, 4):
            notices.append(set())
            connection.execute(f"update t set id = {hidden} where id > 1; {query}".encode())
        assert notices[0] == notices[1]


ZONE = "json_array(timestamptz '2020-01-01Z') ->> 0"  # It depends on a setting without calling a stable function.
BODIES = [
    "select * from secured where id % 2 = 1",
    "select * from t where id % 2 = 1",
    "select * from t where id = (select min(id) from t)",
    "select t.* from t join t u on t.id + 1 = u.id",
    "select id from t group by id having sum(id) = 1",
    "select * from (select id, (select min(id) from t) m from t) z where id = m",
]


@pytest.mark.long
def test_a_changed_setting_makes_no_condition_fail_on_a_hidden_row() -> None:
    with Server() as node, node.connect() as connection:
        connection.execute(
            f"{HIDDEN}; create function change() returns text stable language plpgsql as "
            "$$ begin return set_config('timezone', 'Asia/Tokyo', false); end $$"
        )
        connection.execute(
            "create role viewer in role pg_read_all_data; create table secured as table t; "
            "alter table secured enable row level security; create policy p on secured using (id > 0)"
        )
        for body in BODIES:
            connection.execute(f"drop view v; create view v with (security_barrier) as {body}".encode())
            connection.execute("alter view v owner to viewer")
            failures = 0
            for low in (2, 3):
                probe = f"id >= {low} and id <> 0 / strpos({ZONE}, '+00') and change() <> ''"
                try:
                    connection.execute(f"set timezone = 'UTC'; select from v where {probe}".encode())
                except psycopg.errors.DivisionByZero:
                    failures += 1
            assert failures != 1, body
