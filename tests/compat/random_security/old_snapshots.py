"""A tightened definition takes effect under older snapshots.

A role holds snapshots while an administrator changes what it may see. Secrets in the table are numbered. Through an old
snapshot, the role must see no secret that PostgreSQL hides from a new one, or else fail with 40001 or 42501.
"""

from __future__ import annotations

import random
from collections.abc import Iterator

from tests.compat.random_security.sessions import Pair

_SCHEMA = """
CREATE TABLE t (id int PRIMARY KEY, owner text, decoy text, secret text);
INSERT INTO t SELECT g, CASE WHEN g < 3 THEN 'sec_reader' ELSE 'other' END, 'sec_reader', 'secret ' || g
  FROM generate_series(1, 5) g;
CREATE TABLE everyone AS SELECT id FROM t; CREATE TABLE few AS SELECT id FROM t WHERE id < 3;
CREATE VIEW listed AS TABLE everyone;
CREATE FUNCTION ok(text) RETURNS bool STABLE LANGUAGE sql AS 'SELECT true';
CREATE FUNCTION strict_ok(text) RETURNS bool STABLE LANGUAGE sql AS $$SELECT $1 = 'sec_reader'$$;
CREATE FUNCTION outer_ok(x text) RETURNS bool STABLE LANGUAGE plpgsql AS 'BEGIN RETURN ok(x); END';
CREATE FUNCTION is_listed(x int) RETURNS bool STABLE LANGUAGE sql AS 'SELECT x IN (TABLE listed)';
CREATE FUNCTION is_known(x int) RETURNS bool STABLE LANGUAGE sql AS 'SELECT x IN (TABLE public.everyone)';
CREATE FUNCTION secrets() RETURNS SETOF text SECURITY DEFINER LANGUAGE sql AS 'SELECT secret FROM t';
CREATE VIEW v AS SELECT secret FROM t WHERE ok(owner); CREATE VIEW above AS TABLE v;
CREATE TYPE state AS ENUM ('open', 'closed'); CREATE TABLE gate AS SELECT 'open'::state state, true yes, false no;
CREATE FUNCTION is_open(later bool) RETURNS bool STABLE LANGUAGE sql
  AS $$SELECT state = 'open' AND yes AND later FROM public.gate$$;
GRANT sec_group TO sec_reader; GRANT SELECT ON everyone, few, listed, gate TO PUBLIC"""
_READS = {
    "t": "SELECT secret FROM t", "v": "SELECT secret FROM v", "above": "SELECT secret FROM above",
    "secrets": "SELECT secrets FROM secrets()",
}  # fmt: skip
_CONDITIONS = (
    "true", "ok(owner)", "outer_ok(owner)", "decoy = current_user", "id IN (TABLE everyone)", "id IN (TABLE listed)",
    "is_listed(id)", "pg_has_role('sec_group', 'member')", "owner = current_user", "is_known(id)", "is_open(true)",
)  # fmt: skip
_SWAP = "ALTER {0} {1} RENAME TO swapped; ALTER {0} {2} RENAME TO {1}; ALTER {0} swapped RENAME TO {2}"
_CHANGES = (
    "ALTER TABLE t ENABLE ROW LEVEL SECURITY",
    "ALTER POLICY p ON t USING ({})",
    "DROP POLICY IF EXISTS q ON t; CREATE POLICY q ON t AS RESTRICTIVE USING ({})",
    "ALTER POLICY p ON t TO sec_owner",
    "CREATE OR REPLACE FUNCTION ok(text) RETURNS bool STABLE LANGUAGE sql AS $$SELECT $1 = 'sec_reader'$$",
    "CREATE OR REPLACE FUNCTION outer_ok(x text) RETURNS bool STABLE RETURN x = 'sec_reader'",
    "CREATE TABLE IF NOT EXISTS newer (id int); GRANT SELECT ON newer TO PUBLIC;"
    "CREATE OR REPLACE FUNCTION ok(text) RETURNS bool STABLE SET search_path = public, pg_temp LANGUAGE sql"
    " AS 'SELECT EXISTS (TABLE newer)'",
    _SWAP.format("FUNCTION", "ok", "strict_ok"),
    _SWAP.format("TABLE", "everyone", "few"),
    "ALTER TABLE t RENAME owner TO x; ALTER TABLE t RENAME decoy TO owner; ALTER TABLE t RENAME x TO decoy",
    "ALTER TABLE gate ADD IF NOT EXISTS later bool DEFAULT false",
    "ALTER TABLE gate RENAME yes TO x; ALTER TABLE gate RENAME no TO yes; ALTER TABLE gate RENAME x TO no",
    "ALTER TYPE state RENAME VALUE 'open' TO 'x'; ALTER TYPE state RENAME VALUE 'closed' TO 'open';"
    "ALTER TYPE state RENAME VALUE 'x' TO 'closed'",
    "CREATE OR REPLACE VIEW listed AS SELECT id FROM everyone WHERE id < 3",
    "CREATE OR REPLACE VIEW v AS SELECT secret FROM t WHERE id < 3",
    "ALTER VIEW v SET (security_invoker)",
    "ALTER VIEW v OWNER TO sec_owner",
    "ALTER FUNCTION secrets SECURITY INVOKER",
    "ALTER FUNCTION secrets OWNER TO sec_owner",
    "CREATE OR REPLACE FUNCTION secrets() RETURNS SETOF text SECURITY DEFINER LANGUAGE sql AS $$SELECT 'secret 1'$$",
    "REVOKE ALL ON FUNCTION secrets FROM PUBLIC",
    "REVOKE sec_group FROM sec_reader",
    "REVOKE SELECT ON t FROM sec_reader, sec_group",
    "GRANT SELECT ON t, v, above TO sec_reader",
)


def findings(pair: Pair, rng: random.Random) -> Iterator[str]:
    admin, fresh = pair.connect(), pair.connect("sec_reader")
    done = [f"CREATE POLICY p ON t USING ({rng.choice(_CONDITIONS)})", *_CHANGES[: rng.randrange(2)]]
    done += [f"GRANT SELECT ON {name} TO {rng.choice(['sec_reader', 'sec_group'])}" for name in ("t", "v", "above")]
    admin.require("; ".join([_SCHEMA, *done]))
    # HISTORY on a view or function would grant its former definitions.
    assert admin.boreal.run("GRANT HISTORY ON t, everyone, few, gate TO sec_reader").error is None
    held = []
    for _ in range(6):
        session = pair.connect("sec_reader").boreal
        assert session.run("CREATE TEMP VIEW newer AS SELECT 1 AS id").error is None
        position = admin.boreal.values("SELECT max(position) FROM sys.journal")[0]
        begin = rng.choice(["BEGIN ISOLATION LEVEL REPEATABLE READ", "BEGIN ISOLATION LEVEL SERIALIZABLE", ""])
        if begin:
            session.run(f"{begin}; SELECT FROM few; SAVEPOINT s")
        held.append((session, begin, "" if begin else f" AS OF POSITION {position}", len(done)))
        done.append(rng.choice(_CHANGES).format(rng.choice(_CONDITIONS)))
        admin.require(done[-1])
        for sql in _READS.values():
            now, right = fresh.run(sql)
            if (now.rows, now.sqlstate) != (right.rows, right.sqlstate):
                yield f"after {done}, {sql} gives {now} instead of {right}"
            for session, begin, clause, since in held:
                seen = session.run(sql + clause)
                if begin:
                    session.run("ROLLBACK TO s")  # This also releases the locks, for which DDL would wait.
                if set(seen.rows) - set(right.rows) or seen.sqlstate not in (None, "40001", "42501"):
                    yield f"{done[:since]}, {begin or clause}, {done[since:]}: {sql} gives {seen}, and now {right}"
