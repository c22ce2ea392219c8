"""A role stores only rows that its policies and the CHECK OPTION of its views allow.

Defaults, rounding, BEFORE triggers, generated columns and the choice of a partition change a row after the statement
has supplied it. Each write must succeed or fail as in PostgreSQL, and leave the same rows.
"""

from __future__ import annotations

import random
from collections.abc import Iterator

from tests.compat.random_security.sessions import Pair

_GENERATED = ("n", "n * 2", "id", "9 - n", "k * 4")
_CONDITIONS = ("g < 8", "n < 7", "g > k", "n <> 3", "g IN (SELECT generate_series(1, 8))", "allowed(t)", "true")
_CHANGES = ("NEW.n := NEW.n + 2", "NEW.g := 1", "IF NEW.n = 4 THEN RETURN NULL; END IF", "NEW.n := NEW.id")
_WRITES = (
    "INSERT INTO {r} (k, id, n) VALUES ({k}, {id}, {n}) {returning}",
    "INSERT INTO {r} (k, id) VALUES ({k}, {id}), (2 - {k}, {id} + 1) {returning}",
    "INSERT INTO {r} (k, id, n) SELECT k, {id}, {n} FROM generate_series(0, {k}) k {returning}",
    "INSERT INTO t (k, id, n) VALUES ({k}, {id}, 2) ON CONFLICT (k, id) DO UPDATE SET n = {n} {returning}",
    "INSERT INTO t (k, id, n) VALUES ({k}, {id}, {n}) ON CONFLICT DO NOTHING {returning}",
    "UPDATE {r} SET {change} WHERE id = {id} {returning}",
    "UPDATE {r} SET n = {n}",
    "WITH w AS (UPDATE {r} SET {change} WHERE id = {id} RETURNING g) TABLE w",
    "MERGE INTO t USING (SELECT {id} i) s ON id = i WHEN MATCHED THEN UPDATE SET {change} "
    "WHEN NOT MATCHED THEN INSERT (k, id, n) VALUES ({k}, i, {n})",
)


def _schema(rng: random.Random) -> Iterator[str]:
    leaves = ["t0", "t1", "t2"] if rng.random() < 0.7 else []
    for table in ("t", *leaves):
        generated = f"g int GENERATED ALWAYS AS ({rng.choice(_GENERATED)}) STORED"
        columns = rng.sample(["k int", "id int", f"n numeric(5) DEFAULT {rng.randrange(9)}", generated], 4)
        partitioning = "PARTITION BY LIST (k)" if leaves and table == "t" else ""
        yield f"CREATE TABLE {table} ({', '.join(columns)}, PRIMARY KEY (k, id)) {partitioning}"
    yield from [f"ALTER TABLE t ATTACH PARTITION {leaf} FOR VALUES IN ({k})" for k, leaf in enumerate(leaves)]
    yield "INSERT INTO t (k, id, n) SELECT id % 3, id, id FROM generate_series(1, 6) id"
    for number in range(rng.randrange(3)):
        body = f"BEGIN {rng.choice(_CHANGES)}; RETURN NEW; END"
        yield f"CREATE FUNCTION f{number}() RETURNS trigger LANGUAGE plpgsql AS '{body}'"
        when = f"{rng.choice(['INSERT', 'UPDATE', 'INSERT OR UPDATE'])} ON {rng.choice(['t', *leaves])}"
        yield f"CREATE TRIGGER f{number} BEFORE {when} FOR EACH ROW EXECUTE FUNCTION f{number}()"
    yield "CREATE FUNCTION allowed(t) RETURNS bool STABLE LANGUAGE sql AS 'SELECT $1.g <> 4'"
    yield """ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY r ON t FOR SELECT USING ({});
        CREATE POLICY i ON t FOR INSERT WITH CHECK ({}); CREATE POLICY u ON t FOR UPDATE USING ({}) WITH CHECK ({})
        """.format(*rng.choices(_CONDITIONS, k=4))
    for view, source, conditions in ("v", "t", _CONDITIONS), ("w", "v", _CONDITIONS[:5]):
        options = f"security_invoker = {rng.random() < 0.4}, security_barrier = {rng.random() < 0.4}"
        options += rng.choice(["", ", check_option = local", ", check_option = cascaded"])
        yield f"CREATE VIEW {view} WITH ({options}) AS SELECT * FROM {source} WHERE {rng.choice(conditions)}"
    yield "GRANT ALL ON t, v, w TO sec_reader"


def findings(pair: Pair, rng: random.Random) -> Iterator[str]:
    admin = pair.connect()
    admin.require(schema := ";\n".join(_schema(rng)))
    for _ in range(40):
        k, n = rng.randrange(3), rng.randrange(90) / 10
        change = rng.choice([f"k = {k}", f"n = {n}", "n = DEFAULT", "id = id + 6", f"k = {k}, n = n + 1"])
        returning = rng.choice(["", "RETURNING *"])
        sql = rng.choice(_WRITES).format(
            r=rng.choice("ttvw"), k=k, id=rng.randrange(9), n=n, change=change, returning=returning
        )
        admin.require("BEGIN; SET LOCAL ROLE sec_reader")
        outcomes = admin.run(sql)
        admin.run("RESET ROLE")
        # Which of several violations a statement reports depends on the order of its rows.
        seen, right = [
            (bool(outcome.error), outcome.rows, stored.rows)
            for outcome, stored in zip(outcomes, admin.run("TABLE t"), strict=True)
        ]
        admin.require("ROLLBACK")
        if seen != right:
            yield f"{schema};\n{sql} gives {outcomes[0]} and {seen[2]} instead of {outcomes[1]} and {right[2]}"
            return
