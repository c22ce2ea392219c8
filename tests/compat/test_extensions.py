"""CREATE EXTENSION: the objects that each extension provides, and how extensions are dumped and restored.

The expected values come from PostgreSQL 15 with its contrib extensions, because the tests' reference PostgreSQL has
none installed.
"""

from __future__ import annotations

import random
import re
from collections.abc import Iterator
from contextlib import nullcontext

import psycopg
import pytest

from tests.compat.test_pg_dump import run
from tests.oracle import needs_icu, oracle_with_extensions
from tests.server import Server

Connection = psycopg.Connection[tuple[object, ...]]


@pytest.fixture
def session(boreal: Server) -> Iterator[Connection]:
    """Yield a connection whose search path is a new schema with the extensions under test installed."""
    name = f"extensions_{random.randrange(10**9)}"
    with boreal.connect() as connection:
        connection.execute(f"CREATE SCHEMA {name}; SET search_path = {name}")
        for extension in ("pgcrypto", "uuid-ossp", "pg_trgm", "citext", "unaccent", "hstore", "ltree", "bloom"):
            connection.execute(f'CREATE EXTENSION "{extension}"')
        yield connection
        connection.execute("RESET ROLE")
        connection.execute(f"DROP SCHEMA {name} CASCADE")


ANSWERS = {
    "encode(digest('abc', 'sha256'), 'hex')": "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad",
    "encode(digest('abc'::bytea, 'MD5'), 'hex')": "900150983cd24fb0d6963f7d28e17f72",
    "encode(hmac('abc', 'key', 'sha1'), 'hex')": "4fd0b215276ef12f2b3e4c8ecac2811498b656fc",
    "encode(encrypt('hello', 'key', 'aes'), 'hex')": "5e27050b59c889fee9f953137259bf6b",
    "encode(encrypt_iv('hello', 'key', 'iv', 'aes-cbc'), 'hex')": "9856ab116395d46fe0778854a7cf9db2",
    "encode(encrypt('1234567890123456', 'k', 'aes-ecb/pad:none'), 'hex')": "f5f25c418fc12eb97128ceeb2ae51191",
    "convert_from(decrypt(encrypt('hello', 'key', 'aes'), 'key', 'aes'), 'UTF8')": "hello",
    "length(gen_random_bytes(16))": "16",
    "uuid_generate_v3(uuid_ns_dns(), 'a.b')": "73d315c1-64f2-3372-b833-bced7f4b2360",
    "uuid_generate_v5(uuid_ns_url(), 'ü')": "b250cb54-d222-583d-8c6e-a07d5d46557a",
    "uuid_ns_x500()": "6ba7b814-9dad-11d1-80b4-00c04fd430c8",
    "substr(uuid_generate_v1()::text, 15, 1) || substr(uuid_generate_v4()::text, 15, 1)": "14",
    "similarity('word', 'two words')": "0.36363637",
    "word_similarity('word', 'two words')": "0.8",
    "strict_word_similarity('word', 'two words')": "0.5714286",
    "show_trgm('Ab c1 öx')": '{"  a","  c","  x"," ab"," c1"," x ","ab ","c1 "}',
    "'word' % 'two words' AND 'word' <% 'two words' AND NOT 'abc' % 'xyz'": "true",
    "'word' <-> 'two words'": "0.6363636",
    "5 % 3": "2",
    "'Ab'::citext = 'aB' AND 'a'::citext < 'B' AND 'a'::citext LIKE 'A' AND 'a'::citext ~ '^A'": "true",
    "'Ab'::citext = 'aB'::text": "false",
    "'true'::citext::boolean AND true::citext = 'TRUE'": "true",
    "'192.168.100.128'::inet::citext": "192.168.100.128/32",
    (
        "replace('abcABC'::citext, 'B', 'x') || strpos('abc'::citext, 'C') || split_part('aXbxc'::citext, 'x', 3)"
    ): "axcAxC3c",
    "regexp_replace('Thomas'::citext, 'M', 'M', 'c') || regexp_replace('Thomas'::citext, 'M', 'M')": "ThomasThoMas",
    "unaccent('Hôtel ŒUVRE, Straße № ½ Łódź')": "Hotel OEUVRE, Strasse No  1/2 Lodz",
    """'a=>1, "b c"=>NULL,cc=>x,a=>2'::hstore""": '"a"=>"1", "cc"=>"x", "b c"=>NULL',
    "(('a=>1,b=>2'::hstore || 'b=>3') - 'a'::text) -> 'b'": "3",
    "'a=>1,b=>NULL'::hstore @> 'b=>NULL' AND 'a=>1'::hstore ? 'a' AND NOT 'a=>1'::hstore ?& '{a,b}'": "true",
    "('a.b'::ltree @> 'a.b.c', 'a.b'::ltree @> 'a.bc', 'a.b'::ltree <@ '', nlevel(''), nlevel('0.1.2'))": "(t,f,t,0,3)",
    "(subpath('a.b.c.d', 1, 2), subpath('a.b.c.d', -2), subpath('a.b.c', 0, -1), subltree('a.b.c', 1, 9))": (
        "(b.c,c.d,a.b,b.c)"
    ),
    "(index('0.1.2.1.2', '1.2', 2), index('a', 'b'), 'a'::ltree || 'b.c'::text || 'd'::ltree)": "(3,-1,a.b.c.d)",
    "(SELECT array_agg(p ORDER BY p) FROM unnest('{ab,a.b,a_b,a}'::ltree[]) p)": "{a,a.b,a_b,ab}",
    "('a.b.c'::ltree ~ '*.c', 'a.b.c'::ltree ~ '*.b', 'a.*{1,}'::lquery ~ 'a'::ltree, ''::ltree ~ '*')": "(t,f,f,t)",
    "('a.Big_red.c'::ltree ~ 'a.x|r_b%@*.!a|b', 'a.a.b'::ltree ~ 'a{1,2}.!b{,}', 'a'::ltree ? '{b,*}')": "(t,f,t)",
    "('a*@%|b{2,2}.' || '*{0,}.!c{0,3}')::lquery": "a%@*|b{2}.*.!c{,3}",
    "hstore(ARRAY['a','b'], ARRAY['1',NULL])::jsonb": '{"a": "1", "b": null}',
    "hstore_to_json_loose('a=>1,b=>t,c=>1.5x')": '{"a": 1, "b": true, "c": "1.5x"}',
    "(SELECT string_agg(key || value, ',') FROM each('a=>1,b=>2'::hstore))": "a1,b2",
    "(SELECT hstore(r) FROM (SELECT 1 AS a, NULL AS b) r)": '"a"=>"1", "b"=>NULL',
    "(hstore(''), hstore('a=>1') -> 'a', ltree('a.b'), citext('A') = 'a')": '("",1,a.b,t)',
    "pg_typeof(lower('A'::citext)) || ' ' || pg_typeof(coalesce('a'::citext, 'b'))": "text citext",
}


def test_functions(session: Connection) -> None:
    """Evaluate all expressions in one statement, so that a missing function fails immediately."""
    columns = ", ".join([f"({expression})::text" for expression in ANSWERS])
    assert dict(zip(ANSWERS, session.execute(f"SELECT {columns}").fetchone() or (), strict=True)) == ANSWERS  # type: ignore[call-overload]


@pytest.mark.parametrize(
    ("statement", "sqlstate"),
    [
        ("SELECT digest('a', 'nope')", "22023"),
        ("SELECT gen_random_bytes(0)", "22023"),
        ("SELECT crypt('a', 'b')", "22023"),
        ("SELECT pgp_key_id('a')", "0A000"),
        ("SELECT encrypt('hello', 'key', 'aes/pad:none')", "39000"),
        ("SELECT pg_catalog.digest('a', 'md5')", "42883"),
        ("CREATE EXTENSION pgcrypto", "42710"),
        ("CREATE EXTENSION pgcrypto VERSION '7'", "42710"),
        ("CREATE EXTENSION btree_gin VERSION '7'", "22023"),
        ("CREATE EXTENSION btree_gin SCHEMA missing", "3F000"),
        ("CREATE EXTENSION postgis", "0A000"),
        ("DROP EXTENSION plpgsql", "0A000"),
        ("DROP EXTENSION postgis", "42704"),
        ("ALTER EXTENSION pgcrypto UPDATE TO '7'", "22023"),
    ],
)
def test_invalid_statements_are_rejected(session: Connection, statement: str, sqlstate: str) -> None:
    with pytest.raises(psycopg.Error) as caught:
        session.execute(statement)  # type: ignore[call-overload]
    assert caught.value.sqlstate == sqlstate


def test_schema_objects_that_use_extension_functions(session: Connection) -> None:
    """Defaults, constraints, indexes and views resolve extension functions under any search path.

    The functions are printed schema-qualified only where necessary, and DROP EXTENSION … CASCADE drops the dependent
    objects.
    """
    session.execute(
        """CREATE TABLE t (id uuid DEFAULT uuid_generate_v4(), a text CHECK (length(digest(a, 'md5')) = 16));
           CREATE INDEX i ON t (digest(a, 'sha1'));
           CREATE VIEW v AS SELECT digest(a, 'md5') AS d FROM t"""
    )
    defaults = (
        "SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef JOIN pg_class c ON c.oid = adrelid WHERE relname = 't'"
    )
    assert session.execute(defaults).fetchall()[-1] == ("uuid_generate_v4()",)
    (schema,) = session.execute("SELECT current_schema").fetchone() or ()
    session.execute("SET search_path = pg_catalog")
    assert session.execute(defaults).fetchall()[-1] == (f"{schema}.uuid_generate_v4()",)
    session.execute(f"INSERT INTO {schema}.t (a) VALUES ('x')")  # type: ignore[call-overload]
    assert session.execute(f"SELECT d FROM {schema}.v").fetchone() == (
        bytes.fromhex("9dd4e461268c8034f5c8564e155c67a6"),
    )  # type: ignore[call-overload]
    session.execute(f"SET search_path = {schema}")  # type: ignore[call-overload]
    with pytest.raises(psycopg.errors.DependentObjectsStillExist) as caught:
        session.execute("DROP EXTENSION pgcrypto")
    assert "view v depends on function digest(text,text)" in str(caught.value)
    session.execute("DROP EXTENSION pgcrypto CASCADE")
    session.execute('DROP EXTENSION "uuid-ossp" CASCADE')
    assert session.execute("SELECT count(*) FROM pg_indexes WHERE tablename = 't'").fetchone() == (0,)
    session.execute("INSERT INTO t (a) VALUES ('x')")
    with pytest.raises(psycopg.errors.UndefinedFunction):
        session.execute("SELECT digest('a', 'md5')")


PATTERNS = ("%word77 %", "word7_ other%", "%r77%", "%77", "a", "%", "", r"%\_über%", "%t 1", "WORD77", "%'%")


@pytest.mark.release
def test_trigram_index(session: Connection) -> None:
    """A trigram index does not change the results of LIKE, ILIKE and %, and serves selective patterns."""
    session.execute(
        """CREATE TABLE t (id int PRIMARY KEY, a text);
           INSERT INTO t SELECT i, 'word' || i % 500 || ' other-text ' || i % 17 || CASE \
WHEN i % 50 = 0 THEN ' Ärger_über%' ELSE '' END
               FROM generate_series(1, 3000) i;
           INSERT INTO t VALUES (0, NULL), (-1, ''), (-2, 'a'), (-3, 'WORD77'), (-4, 'xword77x')"""
    )
    query = "SELECT array_agg(id ORDER BY id) FROM t WHERE {} {} %s"
    queries = [query.format("a", operator) for operator in ("LIKE", "ILIKE", "=", "%%")]
    before = [session.execute(one, (pattern,)).fetchone() for one in queries for pattern in PATTERNS]  # type: ignore[call-overload]
    session.execute("CREATE INDEX i ON t USING gin (a gin_trgm_ops); ANALYZE t")
    assert [session.execute(one, (pattern,)).fetchone() for one in queries for pattern in PATTERNS] == before  # type: ignore[call-overload]
    plan = session.execute("EXPLAIN SELECT * FROM t WHERE a LIKE '%word77 %'").fetchall()
    assert "Bitmap Heap Scan on t" in str(plan)
    with pytest.raises(psycopg.errors.DependentObjectsStillExist):
        session.execute("DROP EXTENSION pg_trgm")


def test_trigram_index_finds_a_sigma_inside_a_word(session: Connection) -> None:
    session.execute("CREATE TABLE t AS SELECT i::text AS a FROM generate_series(1, 500) i UNION SELECT 'ΚΟΣΜΟΣ'")
    session.execute("CREATE INDEX ON t USING gin (a gin_trgm_ops); ANALYZE t")
    assert "Bitmap" in str(session.execute("EXPLAIN SELECT a FROM t WHERE a LIKE 'ΚΟΣ%'").fetchall())
    assert session.execute("SELECT a FROM t WHERE a LIKE 'ΚΟΣ%'").fetchall() == [("ΚΟΣΜΟΣ",)]


def test_every_member_of_an_extension_has_a_description(session: Connection) -> None:
    query = "SELECT classid, objid FROM pg_depend WHERE deptype = 'e' AND pg_describe_object(classid, objid, 0) IS NULL"
    assert session.execute(query).fetchall() == []


CASELESS_TESTS = (
    "e = 'AB'", "e LIKE 'a%'", "NOT (e NOT LIKE 'a!b' ESCAPE '!')", "e SIMILAR TO 'a_'", "e IN ('AB', 'q')",
    "NOT (e NOT IN ('AB', 'q'))", "e IN (f, 'q')", "e IN (SELECT 'AB'::citext)", "NOT (e NOT IN (SELECT 'AB'::citext))",
    "e BETWEEN 'aa' AND 'ac'", "NOT (e NOT BETWEEN SYMMETRIC 'ac' AND 'aa')", "(e, 1) = (f, 1)",
    "(e, 1) IN ((f, 1), (f, 2))", "true IN (e LIKE 'a%', e IN ('x', 'y'))",
)  # fmt: skip
"""Conditions that hold for e = 'Ab' and f = 'aB' only with the operators of citext."""


@pytest.mark.parametrize("target", ["boreal", pytest.param("postgresql", marks=[pytest.mark.release, needs_icu])])
def test_a_dump_keeps_the_operators_of_citext(boreal: Server, target: str) -> None:
    """A dump has an empty search path, under which PostgreSQL would silently use the operators of text."""
    listed, options = ", ".join(CASELESS_TESTS), ("--quiet", "--set=ON_ERROR_STOP=1", "--no-align", "--tuples-only")
    script = f"""CREATE DATABASE caseless; \\connect caseless
        CREATE EXTENSION citext; CREATE EXTENSION hstore;
        CREATE DOMAIN yes AS bool DEFAULT ('a'::citext = 'A');
        CREATE TABLE m (e citext CHECK (trim(e) <> '' AND e LIKE 'a%'), f citext, y yes, EXCLUDE (e WITH =));
        INSERT INTO m VALUES ('Ab', 'aB');
        CREATE VIEW v AS SELECT ARRAY[{listed}] AS a, hstore('') AS h FROM m ORDER BY e USING <;
        CREATE FUNCTION f(e citext, f citext, d bool = 'a'::citext = 'A') RETURNS bool[] RETURN ARRAY[d, {listed}];
        CREATE FUNCTION same(e citext, f citext) RETURNS bool RETURN e = f;
        CREATE TABLE keyed (id int PRIMARY KEY, k int CONSTRAINT uq UNIQUE);
        CREATE PROCEDURE p() BEGIN ATOMIC
            INSERT INTO keyed VALUES (1) ON CONFLICT ON CONSTRAINT uq DO NOTHING;
            INSERT INTO keyed VALUES (1) ON CONFLICT (id) DO NOTHING;
        END;"""
    run("psql", boreal, *options, script=script)
    dumped = run("pg_dump", boreal, f"--dbname={boreal.dsn} dbname=caseless")
    run("psql", boreal, "--command=DROP DATABASE caseless WITH (FORCE)")
    assert not re.findall(r"\b(?:e|f|citext)\)? (?:NOT )?(?:[=<>]|LIKE|SIMILAR|IN|BETWEEN|WITH =|USING <).*", dumped)
    check = """INSERT INTO m (e) VALUES ('AC') RETURNING y; CALL p();
        SELECT true = ALL (a || f('Ab', 'aB') || same('a', 'A')) FROM v LIMIT 1;"""
    script = f"CREATE DATABASE caseless; \\connect caseless\n{dumped}\nRESET search_path; {check}"
    with oracle_with_extensions() if target == "postgresql" else nullcontext(boreal) as server:
        assert run("psql", server, *options, script=script).split() == ["t", "t"]
        run("psql", server, "--command=DROP DATABASE caseless WITH (FORCE)")


def test_gin_index_on_hstore(session: Connection) -> None:
    session.execute(
        """CREATE TABLE h (id int PRIMARY KEY, d hstore);
           INSERT INTO h SELECT i, hstore('k' || i % 7, i::text) || 'all=>NULL' FROM generate_series(1, 3000) i;
           INSERT INTO h VALUES (0, NULL), (-1, '')"""
    )
    conditions = (
        "d @> 'k3=>3'",
        "d @> 'all=>NULL'",
        "d @> ''",
        "d ? 'k3'",
        "d ?| '{k1,k2}'",
        "d ?& '{k1,k2}'",
        "d ?& '{k1,all}'",
    )
    queries = [f"SELECT array_agg(id ORDER BY id) FROM h WHERE {condition}" for condition in conditions]
    before = [session.execute(query).fetchone() for query in queries]  # type: ignore[call-overload]
    session.execute("CREATE INDEX i ON h USING gin (d); ANALYZE h")
    assert [session.execute(query).fetchone() for query in queries] == before  # type: ignore[call-overload]
    assert "Bitmap Index Scan on i" in str(session.execute("EXPLAIN SELECT * FROM h WHERE d @> 'k3=>3'").fetchall())


def test_operator_classes_are_in_the_catalog(session: Connection) -> None:
    """SQLAlchemy, Django and pg_dump look up operator classes in the system catalogs."""
    session.execute("CREATE EXTENSION btree_gin")
    session.execute("CREATE TABLE t (a text, i int); CREATE INDEX x ON t USING gin (a gin_trgm_ops, i)")
    found = session.execute(
        """SELECT opcname, opfname, opcdefault, opcintype::regtype::text, opckeytype::regtype::text, \
opcnamespace = current_schema()::regnamespace
           FROM pg_index CROSS JOIN unnest(indclass) WITH ORDINALITY AS c (class, place)
           JOIN pg_opclass o ON o.oid = class JOIN pg_opfamily f ON f.oid = opcfamily WHERE indexrelid = 'x'::regclass \
ORDER BY place"""
    ).fetchall()
    assert found == [
        ("gin_trgm_ops", "gin_trgm_ops", False, "text", "integer", True),
        ("int4_ops", "int4_ops", True, "integer", "-", True),
    ]
    (schema,) = session.execute("SELECT current_schema()").fetchone() or ()
    definition = "SELECT pg_get_indexdef(%s::regclass)"
    short, whole = f"{schema}.t USING gin (a gin_trgm_ops, i)", f"{schema}.t USING gin (a {schema}.gin_trgm_ops, i)"
    assert session.execute(definition, ("x",)).fetchone() == (f"CREATE INDEX x ON {short}",)
    with session.transaction():
        session.execute("SET LOCAL search_path = ''")
        assert session.execute(definition, (f"{schema}.x",)).fetchone() == (f"CREATE INDEX x ON {whole}",)


def test_scalar_columns_in_gin_indexes(session: Connection) -> None:
    session.execute("CREATE EXTENSION btree_gin")
    session.execute(
        """CREATE TABLE t (id int PRIMARY KEY, a int, b text, c text[]);
           INSERT INTO t SELECT i, i % 10, 'b' || i % 7, ARRAY['c' || i % 5] FROM generate_series(1, 2000) i;
           CREATE INDEX i ON t USING gin (a, b, c); ANALYZE t"""
    )
    for condition, count in {
        "a = 3 AND b = 'b4' AND c @> '{c3}'": 28,
        "a = 99999999999": 0,
        "a = 3.5": 0,
        "a = '3'": 200,
    }.items():
        assert session.execute(f"SELECT count(*) FROM t WHERE {condition}").fetchone() == (count,)  # type: ignore[call-overload]
    with pytest.raises(psycopg.errors.DependentObjectsStillExist) as caught:
        session.execute("DROP EXTENSION btree_gin")
    assert "index i depends on operator class int4_ops for access method gin" in str(caught.value)


def test_citext_is_case_insensitive(session: Connection) -> None:
    """Key lookups ignore case, and stored values keep their original case."""
    session.execute(
        """CREATE TABLE u (email citext PRIMARY KEY, tags citext[], n int);
           INSERT INTO u VALUES ('Joe@X.org', '{A,b}', 1), ('zed', '{a}', 2);
           CREATE TABLE c (email citext REFERENCES u, d text); INSERT INTO c VALUES ('JOE@x.org')"""
    )
    with pytest.raises(psycopg.errors.UniqueViolation):
        session.execute("INSERT INTO u VALUES ('joe@x.org')")
    with pytest.raises(psycopg.errors.ForeignKeyViolation):
        session.execute("INSERT INTO c VALUES ('absent')")
    session.execute("INSERT INTO u VALUES ('ZED') ON CONFLICT (email) DO UPDATE SET n = u.n + 1")
    assert "Index Scan using u_pkey" in str(session.execute("EXPLAIN SELECT * FROM u WHERE email = 'ZED'").fetchall())
    for query, rows in {
        "SELECT email, n FROM u WHERE email = 'ZED'": [("zed", 3)],
        "SELECT u.email, c.email FROM u JOIN c USING (email)": [("Joe@X.org", "JOE@x.org")],
        "SELECT email FROM u WHERE tags = '{a,B}' AND 'B' = ANY (tags)": [("Joe@X.org",)],
        "SELECT min(e), max(e), count(DISTINCT e) FROM (VALUES ('b'::citext), ('A'), ('B'), ('c')) v (e)": [
            ("A", "c", 3)
        ],
        "SELECT e FROM (VALUES ('b'::citext), ('A'), ('C')) v (e) ORDER BY e DESC": [("C",), ("b",), ("A",)],
        "SELECT udt_name, data_type FROM information_schema.columns WHERE table_name = 'u' AND column_name = 'email'": [
            ("citext", "USER-DEFINED")
        ],
    }.items():
        assert session.execute(query).fetchall() == rows  # type: ignore[call-overload]
    with pytest.raises(psycopg.errors.DependentObjectsStillExist):
        session.execute("DROP EXTENSION citext")
    with pytest.raises(psycopg.errors.DependentObjectsStillExist):
        session.execute("DROP TYPE citext CASCADE")


OF_POSTGRESQL = (
    "c30d040903027c181e15da0b28a377d243010edee438d7e6983340c5609f2abfb8764458c00a1f8c1ac1ee80b2285c0e92a8dfcff0865fbfb4"
    "66ea484244f8715960334564f555d26a79422f1a89866e2e4b0535"
)
"""PostgreSQL's output for pgp_sym_encrypt('grüße', 'key', 'cipher-algo=aes256, compress-algo=2')."""


def test_password_hashes_and_pgp_messages(session: Connection) -> None:
    """Boreal accepts hashes and encrypted messages produced by PostgreSQL, as well as its own."""
    for stored in (
        "$2a$06$abcdefghijklmnopqrstuuXOw8daVruAKMR3X3ty3bsuEmsp0E2Ba",
        "$1$abcdefgh$IQtUouv7y7Q9dRWkQEPCc.",
        "abzlUXK5ed5rs",
    ):
        assert session.execute("SELECT crypt('pw', %s), crypt('PW', %s) = %s", (stored, stored, stored)).fetchone() == (
            stored,
            False,
        )
    for kind in ("bf", "md5", "xdes", "des"):
        made = "SELECT h = crypt('pw', h), h = crypt('pW', h) FROM (SELECT crypt('pw', gen_salt(%s)) AS h) made"
        assert session.execute(made, (kind,)).fetchone() == (True, False)
    decrypted = session.execute("SELECT pgp_sym_decrypt(%s, 'key')", (bytes.fromhex(OF_POSTGRESQL),)).fetchone()
    assert decrypted == ("grüße",)
    again = (
        "SELECT pgp_sym_decrypt(pgp_sym_encrypt(%s, 'key', %s), 'key'), convert_from(dearmor(armor(convert_to(%s, "
        "'utf8'))), 'utf8')"
    )
    for options in ("", "cipher-algo=aes192, compress-algo=1"):
        for text in ("", "grüße", "x" * 9000):
            assert session.execute(again, (text, options, text)).fetchone() == (text, text)
    with pytest.raises(psycopg.errors.ExternalRoutineInvocationException):
        session.execute("SELECT pgp_sym_decrypt(pgp_sym_encrypt('a', 'key'), 'other')")


def test_stored_text_follows_an_extension_to_another_schema(session: Connection) -> None:
    ((schema,),) = session.execute("SELECT current_schema::text").fetchall()
    with session.transaction(force_rollback=True):
        session.execute(f"CREATE VIEW alike AS SELECT 'word' OPERATOR({schema}.%) 'words'")
        session.execute("CREATE SCHEMA moved; ALTER EXTENSION pg_trgm SET SCHEMA moved")
        assert session.execute("TABLE alike").fetchone() == (True,)
        session.execute("CREATE VIEW score AS SELECT moved.similarity('a', 'a'); ALTER SCHEMA moved RENAME TO renamed")
        assert session.execute("SELECT * FROM alike, score").fetchone() == (True, 1)
        # hstore and ltree also have an operator =
        session.execute(f"CREATE VIEW same AS SELECT 'a'::citext OPERATOR({schema}.=) 'A'")
        session.execute("CREATE FUNCTION hashed() RETURNS bool RETURN citext_hash('a') = citext_hash('A')")
        session.execute("ALTER EXTENSION citext SET SCHEMA renamed")
        assert session.execute("SELECT *, hashed() FROM same").fetchone() == (True, True)


def test_extensions_are_per_database() -> None:
    """Extension types have the same OIDs in all databases, yet the databases stay independent.

    Dropping or moving an extension in one database does not affect the others, even after a restart.
    """
    uses = "SELECT a = 'ABC', h -> 'a', (SELECT count(*) FROM pg_type WHERE typname IN ('citext', 'hstore')) FROM t"
    with Server() as server:
        with server.connect() as postgres:
            for name in ("one", "two"):
                postgres.execute(f"CREATE DATABASE {name}".encode())
                with server.connect(dbname=name) as session:
                    session.execute(
                        "CREATE EXTENSION citext; CREATE EXTENSION hstore; CREATE TABLE t (a citext, h hstore)"
                    )
                    session.execute("INSERT INTO t VALUES ('Abc', 'a=>1')")
            with server.connect(dbname="one") as session:
                with pytest.raises(psycopg.errors.DependentObjectsStillExist):
                    session.execute("DROP EXTENSION citext")
                session.execute("DROP EXTENSION citext CASCADE")
                with pytest.raises(psycopg.errors.UndefinedObject):
                    session.execute("SELECT 'a'::citext")
                session.execute("CREATE EXTENSION citext; CREATE SCHEMA s; ALTER EXTENSION citext SET SCHEMA s")
                assert session.execute("SELECT 'A'::s.citext OPERATOR(s.=) 'a'").fetchone() == (True,)
                with pytest.raises(psycopg.errors.DuplicateObject):
                    session.execute("CREATE TYPE s.citext AS ENUM ()")
            postgres.execute("CREATE DATABASE three TEMPLATE two")
            postgres.execute("DROP DATABASE one")
        server.stop()
        server.start()
        for name in ("two", "three"):
            with server.connect(dbname=name) as session:
                assert session.execute(uses).fetchone() == (True, "1", 2)
                session.execute("DROP EXTENSION citext CASCADE")


def test_dump() -> None:
    """A dump contains the created extensions and no Boreal-specific objects.

    It can be restored into a database in which the extensions are not installed.
    """
    script = """CREATE EXTENSION pgcrypto; CREATE EXTENSION "uuid-ossp"; CREATE EXTENSION btree_gin; \
CREATE EXTENSION citext;
        CREATE TABLE t (name citext DEFAULT 'X', id uuid PRIMARY KEY DEFAULT uuid_generate_v4(), \
a bytea DEFAULT digest('x', 'md5'));
        INSERT INTO t DEFAULT VALUES;"""
    with Server() as server:
        run("psql", server, "--quiet", "--set=ON_ERROR_STOP=1", script=script)
        dumped = run("pg_dump", server)
        assert "CREATE EXTENSION IF NOT EXISTS pgcrypto WITH SCHEMA public;" in dumped
        assert "DEFAULT public.uuid_generate_v4()" in dumped
        assert "sys" not in dumped
        queries = ("SELECT * FROM t", "SELECT extname FROM pg_extension ORDER BY 1")
        with server.connect() as connection:
            before = [connection.execute(query).fetchall() for query in queries]
            connection.execute('DROP TABLE t; DROP EXTENSION pgcrypto, "uuid-ossp", btree_gin, citext')
            run("psql", server, "--quiet", "--set=ON_ERROR_STOP=1", script=dumped)
            assert [connection.execute(query).fetchall() for query in queries] == before


@pytest.mark.parametrize("method", ["btree", "gist"])
def test_index_on_ltree(session: Connection, method: str) -> None:
    session.execute(f"""CREATE TABLE l (path ltree); CREATE INDEX ON l USING {method} (path);
                        INSERT INTO l SELECT text2ltree('0.' || i % 10 || '.' || i) FROM generate_series(1, 300) i""")
    for condition, count in (
        ("path <@ '0.1'", 30),
        ("path = '0.1.11'", 1),
        ("path >= '0.9'", 30),
        ("path ~ '*.1.*'", 30),
        ("path @ '1 & 11'", 1),
    ):
        assert session.execute(f"SELECT count(*) FROM l WHERE {condition}").fetchall() == [(count,)]
