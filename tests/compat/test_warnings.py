"""A statement that would differ from PostgreSQL says so in a warning, or is refused."""

from __future__ import annotations

import pytest
from psycopg import errors

from tests.server import Server


def _notices(server: Server, script: str) -> list[str | None]:
    found: list[str | None] = []
    with server.connect() as connection, connection.transaction(force_rollback=True):
        connection.add_notice_handler(lambda notice: found.append(notice.message_primary))
        connection.execute(f"CREATE SCHEMA warned; SET search_path = warned; {script}".encode())
    return found


def test_a_type_change_names_the_overload_that_it_keeps(boreal: Server) -> None:
    script = """CREATE FUNCTION f(bigint) RETURNS bool RETURN true; CREATE FUNCTION f(int) RETURNS bool RETURN false;
        CREATE TABLE t (a bigint, b bigint, CHECK (f(a) AND b > 0));
        ALTER TABLE t ALTER b TYPE int; ALTER TABLE t ALTER a TYPE int; INSERT INTO t VALUES (1, 1)"""
    assert _notices(boreal, script) == [
        'a definition on table "t" still calls warned.f(bigint), which has other overloads'
    ]


def test_drop_owned_names_the_privileges_that_it_leaves(boreal: Server) -> None:
    script = """CREATE ROLE giver; CREATE ROLE taker; CREATE TABLE t (); ALTER TABLE t OWNER TO giver;
        GRANT SELECT ON t TO taker; SET ROLE taker; DROP OWNED BY taker; RESET ROLE; DROP OWNED BY taker"""
    assert _notices(boreal, script) == ['role "taker" keeps the privileges that role "giver" has granted for "t"']


def test_drop_owned_says_that_it_revokes_more(boreal: Server) -> None:
    script = """CREATE ROLE giver; CREATE ROLE taker; CREATE TABLE t (); GRANT USAGE ON SCHEMA warned TO giver;
        GRANT SELECT ON t TO giver WITH GRANT OPTION; SET ROLE giver; GRANT SELECT ON t TO taker; RESET ROLE"""
    assert _notices(boreal, f"{script}; DROP OWNED BY giver") == []
    assert _notices(boreal, f"{script}; DROP OWNED BY taker") == [
        'privileges that other grantors have granted for "t" were revoked too'
    ]


def test_empty_default_privileges_are_announced(boreal: Server) -> None:
    script = "ALTER DEFAULT PRIVILEGES REVOKE ALL ON FUNCTIONS FROM PUBLIC"
    assert _notices(boreal, script) == []
    assert _notices(boreal, f"{script}, CURRENT_USER") == [
        "no role will have privileges on a new function, not even its owner"
    ]


def test_a_barrier_view_says_that_it_hides_notices(boreal: Server) -> None:
    script = """CREATE FUNCTION f() RETURNS bool RETURN true; CREATE VIEW plain WITH (security_barrier) AS SELECT 1;
        CREATE VIEW v AS SELECT WHERE f(); ALTER VIEW v SET (security_barrier)"""
    assert _notices(boreal, script) == [
        'security barrier view "v" may hide the notices of its functions from other roles'
    ]


@pytest.mark.parametrize(
    "definition",
    [
        "CREATE VIEW v AS SELECT a {} 'x' FROM t",
        "ALTER TABLE t ADD CHECK (a {} 'x')",
        "ALTER TABLE t ADD b bool GENERATED ALWAYS AS (a {} 'x') STORED",
        "CREATE INDEX ON t (a) WHERE a {} 'x'",
        "CREATE POLICY p ON t USING (a {} 'x')",
        "CREATE DOMAIN d AS hidden.citext CHECK (VALUE {} 'x')",
        "CREATE FUNCTION f(a hidden.citext) RETURNS bool RETURN a {} 'x'",
        "CREATE TRIGGER g BEFORE UPDATE ON t FOR ROW WHEN (NEW.a {} 'x') "
        "EXECUTE FUNCTION suppress_redundant_updates_trigger()",
    ],
)
def test_a_definition_names_an_operator_outside_the_path(boreal: Server, definition: str) -> None:
    script = f"""CREATE SCHEMA hidden; CREATE EXTENSION citext SCHEMA hidden; CREATE TABLE t (a hidden.citext);
        {definition}; INSERT INTO t VALUES ('x'); ALTER TABLE t RENAME a TO z"""
    assert _notices(boreal, script.format("OPERATOR(hidden.=)")) == []
    assert set(_notices(boreal, script.format("="))) == {
        'the definition uses operator = of extension "citext", which is not in the search path'
    }


def test_a_cursor_says_that_its_effects_come_early(boreal: Server) -> None:
    script = """CREATE FUNCTION f() RETURNS int RETURN 1; CREATE SEQUENCE early;
        DECLARE a CURSOR FOR SELECT setval('early', 1); DECLARE e CURSOR FOR SELECT f() FROM pg_am;
        CREATE FUNCTION opens() RETURNS void SECURITY DEFINER LANGUAGE sql
            AS 'DECLARE b CURSOR WITH HOLD FOR SELECT f()';
        SELECT opens(); DECLARE c CURSOR WITH HOLD FOR SELECT f(); DECLARE d CURSOR FOR TABLE pg_am"""
    assert _notices(boreal, script) == [
        f'cursor "{name}" locks rows and calls functions before its rows are fetched' for name in "ab"
    ]
    script = "CREATE SEQUENCE s; DO $$DECLARE n int; BEGIN FOR n IN SELECT setval('s', 1) LOOP END LOOP; END$$"
    assert _notices(boreal, script) == [
        "a query in a routine locks rows and calls functions before its rows are fetched"
    ]


@pytest.mark.parametrize("assignment", ["NEW := ROW(1, 1.25)", "OLD := ROW(1.5, 1.0)", "SELECT 1, 1.25 INTO NEW"])
def test_a_row_is_not_rounded_to_fit_a_trigger_variable(boreal: Server, assignment: str) -> None:
    script = f"""CREATE TABLE t (a int, b numeric(5, 1));
        CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN {assignment}; RETURN NEW; END';
        CREATE TRIGGER g BEFORE INSERT ON t FOR ROW EXECUTE FUNCTION f(); INSERT INTO t VALUES (1, 1)"""
    with pytest.raises(errors.FeatureNotSupported, match="NEW or OLD"):
        _notices(boreal, script)


def test_records_are_not_grouped_by_the_wrong_collation(boreal: Server) -> None:
    script = """CREATE COLLATION c (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
        CREATE TABLE t (a text COLLATE c); INSERT INTO t VALUES ('a'), ('A');
        CREATE FUNCTION f(t) RETURNS record LANGUAGE sql AS 'SELECT $1'; SELECT DISTINCT f(t) FROM t"""
    with pytest.raises(errors.FeatureNotSupported, match="records of unknown structure"):
        _notices(boreal, script)


def test_an_sql_function_cannot_redirect_its_later_statements(boreal: Server) -> None:
    script = """CREATE SCHEMA shadow CREATE TABLE t (a int); CREATE TABLE t (a int);
        CREATE FUNCTION f() RETURNS int LANGUAGE sql AS 'SET search_path = shadow; TABLE {}'; SELECT f()"""
    assert _notices(boreal, script.format("warned.t")) == []
    with pytest.raises(errors.FeatureNotSupported, match="search_path"):
        _notices(boreal, script.format("t"))


def test_a_query_names_an_equality_outside_the_path(boreal: Server) -> None:
    script = "CREATE SCHEMA hidden; CREATE EXTENSION ltree SCHEMA hidden; SELECT 'a'::hidden.ltree {} 'a'"
    assert _notices(boreal, script.format("OPERATOR(hidden.=)")) == []
    assert set(_notices(boreal, script.format("="))) == {
        'the query uses operator = of extension "ltree", which is not in the search path'
    }


def test_intarray_says_that_null_elements_are_accepted(boreal: Server) -> None:
    assert "accept NULL elements" in str(_notices(boreal, "CREATE EXTENSION intarray"))


@pytest.mark.parametrize("clause", ["ORDER", "GROUP"])
def test_geometric_fields_in_keys_are_announced(boreal: Server, clause: str) -> None:
    script = f"SELECT r FROM (SELECT ROW(1, {{}}) r) s {clause} BY r"
    assert _notices(boreal, script.format("2")) == []
    assert "by their bytes" in str(_notices(boreal, script.format("point(1, 2)")))


@pytest.mark.parametrize("changed", ["\u00ad", "\u1680", "e\u0301"])
def test_a_long_password_that_needs_saslprep_is_refused(boreal: Server, changed: str) -> None:
    script = f"CREATE ROLE wordy PASSWORD '{'é' * 1025}{{}}'"
    assert _notices(boreal, script.format("")) == []
    with pytest.raises(errors.FeatureNotSupported, match="SASLprep"):
        _notices(boreal, script.format(changed))


def test_bind_checks_the_domain_of_an_unused_parameter(boreal: Server) -> None:
    with boreal.connect() as connection:
        connection.execute("CREATE DOMAIN unused AS int CHECK (VALUE > 0); PREPARE p (unused) AS SELECT 1")
        results = [connection.pgconn.exec_prepared(b"p", [value]) for value in (b"1", b"1", b"1", b"0")]
        connection.execute("DROP DOMAIN unused")
    assert [each.error_field(ord("C")) for each in results] == [None, None, None, b"23514"]
