"""Changing hidden rows changes nothing that a role can observe.

Row-level security and security barriers hide rows whose values make the conditions fail or send notices. The visible
rows cause no errors, so the role must get PostgreSQL's rows whatever the plan is, and no notice with a hidden value.
"""

from __future__ import annotations

import random
from collections.abc import Iterator

from tests.compat.random_security.sessions import Pair

_SCHEMA = """
CREATE TABLE t (id int PRIMARY KEY, owner text, s text, n numeric, j jsonb, a int[]);
CREATE INDEX ON t (s); CREATE INDEX ON t (n); CREATE INDEX ON t (lower(s)); CREATE INDEX ON t USING gin (j);
CREATE TABLE p (LIKE t) PARTITION BY HASH (id);
CREATE TABLE p0 PARTITION OF p FOR VALUES WITH (MODULUS 2, REMAINDER 0);
CREATE TABLE p1 PARTITION OF p FOR VALUES WITH (MODULUS 2, REMAINDER 1);
CREATE TABLE base (LIKE t);
INSERT INTO t SELECT g, 'sec_reader', g::text, g, jsonb_build_object('k', g), ARRAY[g] FROM generate_series(1, 12) g;
INSERT INTO p TABLE t; INSERT INTO base TABLE t;
CREATE FUNCTION is_mine(text) RETURNS bool STABLE RETURN $1 = current_user;
CREATE VIEW v WITH (security_barrier) AS SELECT * FROM base WHERE {};
CREATE VIEW l WITH (security_barrier) AS SELECT id, owner, k::text s, n, j, a FROM base, CAST(s AS int) k WHERE {};
CREATE VIEW u WITH (security_barrier) AS SELECT * FROM (SELECT id, owner, s::int::text, n, j, a FROM base WHERE id > 6
  UNION ALL SELECT * FROM base WHERE id <= 6) arms WHERE {};
CREATE VIEW i WITH (security_invoker) AS TABLE t;
ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON t USING ({});
ALTER TABLE p ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON p USING ({});
CREATE FUNCTION tell(x text) RETURNS bool STABLE COST 0.001 LANGUAGE plpgsql
  AS $$BEGIN RAISE NOTICE '%', x; RETURN true; END$$;
CREATE DOMAIN told AS text CHECK (tell(VALUE));
GRANT ALL ON t, p, v, l, u, i TO sec_reader"""
_VISIBLE = frozenset(map(str, range(1, 13)))
_POLICIES = ("owner = current_user", "owner IN (SELECT current_user::text)", "is_mine(owner)")
_HIDDEN = ("""'alpha', 0, '{"k": "alpha"}', '{0}'""", """'77', 5, '{"k": 7}', '{3}'""", "NULL, NULL, NULL, NULL")
_ATOMS = (
    "#.s::int > 0", "1 / #.n > 0", "tell(#.s)", "(#.j ->> 'k')::int > 0", "1 / #.a[1] >= 0", "#.s LIKE 'al%'",
    "#.s = 'alpha'", "#.s ~ '^al'", "#.s ^@ 'al'", "lower(#.s) = 'alpha'", "#.n = 0", "#.n < 3", "#.id = 30",
    "#.id > 5", "#.id IN (1, 30)", """#.j @> '{"k": 7}'""", "#.a = '{0}'", "#.a && '{0}'", "#.s::told <> ''",
    "#.j @? 'strict $.k.double()'", "1 / (#.id - 30) <= 0", "(#.s::int, #.id) > (1, 1)",
)  # fmt: skip
_SHAPES = (
    "SELECT x.id FROM {r} x WHERE {x}",
    "SELECT count(*), max(x.s::int) FROM {r} x WHERE {x}",
    "SELECT x.id FROM {r} x WHERE {x} ORDER BY x.n, x.id LIMIT 3",
    "SELECT x.id, y.id FROM {r} x {join} JOIN {q} y ON x.id = y.s::int AND {y} WHERE {x}",
    "SELECT x.id FROM {r} x WHERE {no} EXISTS (SELECT FROM {q} y WHERE y.id = x.id + 10 AND {y})",
    "SELECT x.id FROM {r} x WHERE x.id {no} IN (SELECT y.s::int FROM {q} y WHERE {y})",
    "SELECT (SELECT max(y.n) FROM {q} y WHERE y.id = x.id + 10 AND {y}) FROM {r} x",
    "SELECT y.id FROM {r} x, LATERAL (SELECT * FROM {q} y WHERE y.id > x.id AND {y} ORDER BY id LIMIT 2) y",
    "SELECT x.id FROM (TABLE {r} UNION ALL TABLE {q}) x WHERE {x}",
    "WITH x AS (TABLE {r}) SELECT id FROM x WHERE {x}",
    "SELECT x.s, count(*) FROM {r} x GROUP BY x.s HAVING x.s::int > 3",
    "SELECT x.id, rank() OVER (ORDER BY x.s::int) FROM {r} x WHERE {x}",
    "SELECT x.id FROM {r} x WHERE {x} FOR UPDATE",
    "UPDATE {r} x SET n = n WHERE {x} RETURNING id",
    "DELETE FROM {r} x USING {q} y WHERE x.id = y.id AND {x} AND {y} RETURNING x.id",
    "MERGE INTO t x USING {q} y ON x.id = y.id + 10 AND {x} WHEN MATCHED AND {y} THEN DELETE",
    "SELECT most_common_vals::text FROM pg_stats WHERE schemaname = 'public'",
)


def _condition(rng: random.Random, alias: str, depth: int = 2) -> str:
    if depth and rng.random() < 0.5:
        left, right = [_condition(rng, alias, depth - 1) for _ in range(2)]
        return f"({left} {rng.choice(['AND', 'AND', 'OR'])} {right})"
    return rng.choice(_ATOMS).replace("#", alias)


def findings(pair: Pair, rng: random.Random) -> Iterator[str]:
    admin, reader = pair.connect(), pair.connect("sec_reader")
    admin.require(_SCHEMA.format(*rng.choices(_POLICIES, k=5)))
    expected = {}
    for _ in range(40):
        r, q = rng.choice("tpvi"), rng.choice("tpvilu")  # Statements write only to `r`.
        join, no = rng.choice(["", "LEFT"]), rng.choice(["", "NOT"])
        sql = rng.choice(_SHAPES).format(r=r, q=q, x=_condition(rng, "x"), y=_condition(rng, "y"), join=join, no=no)
        reader.require("BEGIN")
        expected[sql] = reader.oracle.run(sql)
        reader.require("ROLLBACK")
    for values in rng.sample(_HIDDEN, 2):
        for table in ("t", "p", "base"):
            hidden = f"SELECT g, 'other', {values} FROM generate_series(13, {rng.choice([30, 400])}) g"
            admin.require(f"DELETE FROM {table} WHERE id > 12; INSERT INTO {table} {hidden}; ANALYZE {table}")
        for sql, right in expected.items():
            reader.require("BEGIN")
            seen = reader.boreal.run(sql)
            reader.require("ROLLBACK")
            if (seen.rows, seen.sqlstate) != (right.rows, right.sqlstate) or seen.notices - _VISIBLE - {"<NULL>"}:
                yield f"with hidden rows ({values}), {sql} gives {seen} instead of {right}"
