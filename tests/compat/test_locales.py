"""A new cluster has the locale en_US.UTF-8, and keeps the locale that it began with.

Method: the wheel's PostgreSQL has no linguistic locale, so `make test` compares with results that follow from the
Unicode Collation Algorithm: letters decide first, then accents, then case. `make release-check` runs the scripts in
icu/ and 100,000 random strings on a PostgreSQL with ICU too.
"""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from itertools import product
from pathlib import Path
from random import Random
from typing import Any

import psycopg
import pytest
from msgspec import msgpack
from psycopg import errors
from psycopg.types.range import Range, RangeInfo, register_range

from frontend.errors import SqlError
from frontend.types.collators import icu_version
from frontend.types.keyed_bounds import bound_maker
from frontend.types.trigrams import ascii_only, indexed_trigrams, similar_prefixes, similar_trigrams, trigrams
from storage.catalog.objects import Locale
from tests.compat.differential import differences
from tests.oracle import Oracle, client, icu_oracle, needs_icu
from tests.server import Server
from tests.tiers import needs_full_node

SCRIPTS = sorted((Path(__file__).parent / "icu").glob("*.sql"))
ORDERED = ["_x", "10", "9", "Äpfel", "apple", "Apple", "eclair", "éclair", "Ölung", "zebra", "Zoo", "яблоко"]
CASELESS = "CREATE COLLATION caseless (provider = icu, locale = 'und-u-ks-level2', deterministic = false)"

Connection = psycopg.Connection[Any]


def column(connection: Connection, sql: str, *parameters: object) -> list[Any]:
    return [row[0] for row in connection.execute(sql, parameters or None)]


@pytest.fixture(scope="module")
def node() -> Iterator[Server]:
    with Server(locale="") as server, server.connect() as connection:
        connection.execute(CASELESS)
        connection.execute(
            'CREATE TABLE words (k text PRIMARY KEY, indexed varchar UNIQUE, plain text, c text COLLATE "C")'
        )
        connection.execute("INSERT INTO words SELECT w, w, w, w FROM unnest(%s::text[]) w", [sorted(ORDERED)])
        connection.execute("CREATE TABLE many (k text PRIMARY KEY, s text, caseless text COLLATE caseless UNIQUE)")
        connection.execute("INSERT INTO many SELECT 'é' || i, 'É' || i, 'Ü' || i FROM generate_series(1000, 2999) i")
        connection.execute("CREATE INDEX ON many (s DESC, k DESC); ANALYZE many")
        yield server


@pytest.fixture
def connection(node: Server) -> Iterator[Connection]:
    with node.connect() as opened:
        yield opened


@pytest.mark.parametrize("name", ["k", "indexed", "plain", 'c COLLATE "en-US-x-icu"'])
def test_text_is_ordered_linguistically(connection: Connection, name: str) -> None:
    assert column(connection, f"SELECT k FROM words ORDER BY {name}") == ORDERED
    assert column(connection, f"SELECT k FROM words ORDER BY {name} DESC LIMIT 3") == ORDERED[:-4:-1]
    assert column(connection, f"SELECT k FROM words ORDER BY ARRAY[{name}]") == ORDERED
    assert column(connection, f"SELECT k FROM words ORDER BY ROW({name}, 1)") == ORDERED
    assert column(connection, f"SELECT k FROM words ORDER BY to_jsonb({name})") == ORDERED
    assert column(connection, f"SELECT k FROM words WHERE {name} BETWEEN 'a' AND 'F' ORDER BY k") == ORDERED[3:8]
    assert column(connection, f"SELECT array_agg(DISTINCT {name}) FROM words") == [ORDERED]
    assert column(connection, f"SELECT max({name}) FROM words WHERE {name} < 'b'") == ["Apple"]
    assert column(connection, f"SELECT rank() OVER (ORDER BY {name}) FROM words ORDER BY k") == [*range(1, 13)]


def test_ranges_over_text_follow_their_collation(connection: Connection) -> None:
    with connection.transaction(force_rollback=True):
        connection.execute(
            "CREATE TYPE span AS RANGE (subtype = text);"
            "CREATE TYPE loose AS RANGE (subtype = varchar, collation = caseless);"
            "CREATE TYPE bytewise AS RANGE (subtype = text, subtype_opclass = text_pattern_ops);"
            "CREATE TABLE spans (s span PRIMARY KEY); INSERT INTO spans SELECT span(k, NULL) FROM words"
        )
        assert column(connection, "SELECT lower(s) FROM spans ORDER BY s") == ORDERED
        assert column(connection, "SELECT k FROM words WHERE k <@ '[a,F]'::span ORDER BY k") == ORDERED[3:8]
        assert column(connection, "SELECT '{[B,c),[a,B)}'::span_multirange::text") == ["{[a,c)}"]
        assert column(connection, "SELECT loose('a', 'B') = '[A,b)' AND bytewise('B', 'a') @> 'Z'::text") == [True]
        info = RangeInfo.fetch(connection, "span")
        assert info is not None
        register_range(info, connection)
        with connection.cursor().copy("COPY spans FROM STDIN (FORMAT binary)") as copy:
            copy.write_row([b"\x02\0\0\0\x01a\0\0\0\x01B"])
        found = connection.execute("SELECT s FROM spans WHERE s = %s", [Range("a", "B")], binary=True)
        assert found.fetchall() == [(Range("a", "B"),)]


def test_range_bounds_need_their_version_of_icu() -> None:
    with pytest.raises(SqlError, match="collation version mismatch"):
        bound_maker(msgpack.encode((25, Locale(icu="en", version=f"{icu_version()}.1"))))


def test_c_is_the_order_of_the_bytes(connection: Connection) -> None:
    for key in ("c", 'k COLLATE "C"', 'indexed COLLATE "C.utf8"', "k::name"):
        expected = ORDERED if key == "k::name" else sorted(ORDERED)  # A cast keeps the collation of its operand.
        assert column(connection, f"SELECT k FROM words ORDER BY {key} LIMIT 20") == expected
    assert column(connection, "SELECT k FROM words WHERE k < 'Zoo' COLLATE \"C\" ORDER BY c") == ["10", "9", "Apple"]
    assert column(connection, "SELECT relname < 'Z' FROM pg_class WHERE relname = 'words'") == [False]


def test_all_letters_have_case(connection: Connection) -> None:
    found = connection.execute(
        "SELECT upper('müller'), initcap('élan VITAL'), 'MÜLLER' ILIKE '%üll%', 'MÜLLER' ~* '^müller$', "
        r"substring('¡olé!' FROM '\w+'), upper('müller' COLLATE ucs_basic), '٣' ~ '\d'"
    )
    assert found.fetchone() == ("MÜLLER", "Élan Vital", True, True, "olé", "MüLLER", False)
    connection.execute("CREATE EXTENSION citext")
    for definition in ("text, UNIQUE (email)", "citext PRIMARY KEY", "text COLLATE caseless PRIMARY KEY"):
        connection.execute(f"CREATE TABLE users (email {definition})")
        if "UNIQUE" in definition:
            connection.execute("CREATE UNIQUE INDEX ON users (lower(email))")
        connection.execute("INSERT INTO users VALUES ('jürgen'), ('jurgen')")
        with pytest.raises(errors.UniqueViolation):
            connection.execute("INSERT INTO users VALUES ('JÜRGEN')")
        connection.execute("DROP TABLE users")


def test_the_locale_of_the_database_applies_to_types_without_a_collation(node: Server, connection: Connection) -> None:
    matches = r"""SELECT '"Äpfel"'::jsonb @@ '$ like_regex "^ä" flag "i"', '"ü"'::jsonb @? '$ ? (@ like_regex "\\w")',
        jsonb_path_query_tz('"é"', '$ like_regex "[[:alpha:]]"'), jsonb_path_match('"é"', '$ like_regex "\\W"')"""
    assert connection.execute(matches).fetchone() == (True, True, True, False)
    connection.execute("CREATE DATABASE turkish TEMPLATE template0 LOCALE 'tr_TR.UTF-8'")
    query = "SELECT to_tsvector('simple', 'IŞIK İP')::text, ts_lexize('simple', 'I'), 'IŞIK'::ltree ~ 'ışık@'"
    with node.connect(dbname="turkish") as turkish:
        for each in (connection, turkish):
            each.execute("CREATE EXTENSION ltree")
        assert turkish.execute(query).fetchone() == ("'ip':2 'ışık':1", ["ı"], True)
    assert connection.execute(query).fetchone() == ("'ip':2 'işik':1", ["i"], False)
    connection.execute("DROP EXTENSION ltree")


@pytest.mark.parametrize(
    ("locale", "lowered"), [("tr_TR.UTF-8", "ışık izmir οδοσ"), ("en_US.UTF-8", "işik izmir οδοσ")]
)
def test_trigrams_map_case_as_the_locale_does(node: Server, connection: Connection, locale: str, lowered: str) -> None:
    name = f"trigrams_{locale[:2]}"
    connection.execute(f"CREATE DATABASE {name} TEMPLATE template0 LOCALE '{locale}'")
    with node.connect(dbname=name) as own:
        own.execute("""CREATE EXTENSION pg_trgm; CREATE TABLE t AS SELECT g::text a FROM generate_series(1, 2000) g;
            INSERT INTO t VALUES ('IŞIK İZMİR ΟΔΟΣ'); CREATE INDEX ON t USING gin (a gin_trgm_ops); ANALYZE t""")
        query = f"SELECT similarity(a, '{lowered}') * word_similarity('{lowered}', a) FROM t WHERE a % '{lowered}'"
        assert column(own, query) == [1]
        assert column(own, "SELECT show_trgm('öx')") == [["0xb3fffc", "0x13965c", "0x42382e"]]
        assert "t_a_idx" in str(column(own, f"EXPLAIN {query}"))


def test_a_trigram_index_finds_every_text_that_shares_a_trigram() -> None:
    texts = ["".join(letters) for letters in product("aiIİıΣς ²\u093f", repeat=3)]
    stored = [{group.encode()[:end] for group in indexed_trigrams(text) for end in range(10)} for text in texts]
    searched = list(map(similar_trigrams, texts))
    for small_i in "iı":
        groups = [trigrams(text.replace("I", small_i)) for text in texts]
        for row, query in product(range(len(texts)), repeat=2):
            assert not groups[row] & groups[query] or (found := searched[query]) is None or stored[row] & found


def test_a_trigram_index_finds_every_text_that_shares_a_trigram_in_c() -> None:
    texts = ["".join(letters) for letters in product("abéİ\u212a ", repeat=4)]
    for query in ("a", "ab", "bab", "aéb"):
        prefixes, wanted = tuple(similar_prefixes(query)), trigrams(ascii_only(query))
        for text in [text for text in texts if trigrams(ascii_only(text)) & wanted]:
            assert any(group.encode().startswith(prefixes) for group in indexed_trigrams(text)), (query, text)


def test_regular_expressions_pair_i_as_a_named_turkish_collation_does(connection: Connection) -> None:
    connection.execute("CREATE COLLATION turkish (locale = 'tr_TR.UTF-8')")
    query = "SELECT regexp_replace('iIıİ' COLLATE turkish, p, '-', 'gi') FROM unnest('{i,İ,I,ı,[H-J],[^i]}'::text[]) p"
    assert column(connection, query) == ["-Iı-", "-Iı-", "i--İ", "i--İ", "i--İ", "i--İ"]
    assert column(connection, "SELECT 'I' ~* 'i' COLLATE \"tr-x-icu\" AND 'I' !~* 'i' COLLATE turkish") == [True]
    with pytest.raises(errors.FeatureNotSupported, match="back reference"):
        connection.execute(r"SELECT 'iI' ~* '(i)\1' COLLATE turkish")


def test_combining_marks_begin_and_continue_words_as_in_postgresql(connection: Connection, oracle: Oracle) -> None:
    texts = [form.format(mark) for mark in "\u0301\u05b0\u093e\u0f3e\u1715\u20dd" for form in ("{}a", "a{}a", "a-{}")]
    query = "SELECT ts_parse('default', t)::text FROM unnest(%s::text[]) t"
    with psycopg.connect(oracle.dsn, autocommit=True) as admin:
        admin.execute("CREATE DATABASE marks TEMPLATE template0 LOCALE 'C.utf8'")
        with psycopg.connect(oracle.dsn, dbname="marks") as reference:
            expected = column(reference, query, texts)
        admin.execute("DROP DATABASE marks")
    assert column(connection, query, texts) == expected


def test_stop_words_are_those_of_postgresql(connection: Connection) -> None:
    lists = sorted(Path(client("psql")).parent.parent.glob("share/**/tsearch_data/*.stop"))
    assert len(lists) == 15
    for path in lists:
        query = f"SELECT w FROM unnest(%s::text[]) w WHERE ts_lexize('{path.stem}_stem', w) <> '{{}}'"
        assert column(connection, query, [line.split()[0] for line in path.read_text().splitlines() if line]) == []


def test_a_record_field_compares_by_its_collation(connection: Connection) -> None:
    connection.execute("""DO $$ DECLARE r record; BEGIN SELECT * INTO r FROM many WHERE k = 'é1000';
        ASSERT r.caseless = 'ü1000' AND r.s <> 'é1000'; END $$""")


def test_a_nondeterministic_collation_decides_equality(connection: Connection) -> None:
    words = "(SELECT k COLLATE caseless AS k FROM words)"
    assert column(connection, f"SELECT count(*) FROM {words} w GROUP BY k HAVING count(*) > 1") == [2]
    assert column(connection, f"SELECT count(DISTINCT k) FROM {words} w") == [11]
    assert column(connection, f"SELECT count(*) FROM {words} a JOIN {words} b USING (k)") == [14]
    assert column(connection, f"SELECT count(*) FROM ({words} EXCEPT SELECT 'ZOO') w") == [10]


@pytest.mark.parametrize(
    ("clauses", "count"),
    [
        ("WHERE k = 'é1234'", 1),
        ("WHERE k LIKE 'é123%'", 10),
        ("WHERE s LIKE 'É123_'", 10),
        ("WHERE s ~ '^É123'", 10),
        ("WHERE k >= 'e1230' AND k < 'e1240'", 10),
        ("ORDER BY k LIMIT 5", 5),
        ("WHERE (s, k) > ('É2', '') ORDER BY s, k LIMIT 5", 5),
        ("WHERE caseless = 'ü1234'", 1),
        ("WHERE caseless IN ('ü1234', 'Ü1234', 'ü1235')", 2),
        ("WHERE caseless = ANY ('{ü1234}')", 1),
        ("ORDER BY caseless LIMIT 5", 5),
    ],
)
def test_indexes_are_used(connection: Connection, clauses: str, count: int) -> None:
    plan = "\n".join(column(connection, f"EXPLAIN SELECT * FROM many {clauses}"))
    assert "Sort" not in plan
    assert ("Index Cond" in plan) == ("WHERE" in clauses)
    assert len(column(connection, f"SELECT * FROM many {clauses}")) == count


def test_a_forked_worker_can_be_the_first_to_use_icu() -> None:
    with Server(locale="", slice_ms_max="0") as server, server.connect() as connection:
        query = "SELECT w FROM unnest(%s::text[]) w ORDER BY w"
        assert column(connection, query, sorted(ORDERED)) == ORDERED
        connection.execute("CREATE TABLE t (k text PRIMARY KEY)")  # Now the node has imported it.
        assert column(connection, query, sorted(ORDERED)) == ORDERED


def test_databases_have_their_own_locales_and_survive_a_dump(node: Server, connection: Connection) -> None:
    with pytest.raises(errors.InvalidParameterValue, match="incompatible with the collation of the template"):
        connection.execute("CREATE DATABASE bytewise LOCALE 'C'")
    with pytest.raises(errors.WrongObjectType, match="invalid LC_COLLATE locale name"):
        connection.execute("CREATE DATABASE bytewise LOCALE 'xx_XX'")
    connection.execute("CREATE DATABASE bytewise TEMPLATE template0 LC_COLLATE 'C' LC_CTYPE 'C'")
    connection.execute("CREATE DATABASE swedish TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'sv'")
    dump = subprocess.run([client("pg_dump"), "--schema-only", node.dsn], capture_output=True, check=True).stdout
    assert b"COLLATE public.caseless" in dump
    for name, expected in (("bytewise", ("C", True, True)), ("swedish", ("en_US.UTF-8", False, True))):
        restore = [client("psql"), "-v", "ON_ERROR_STOP=1", f"{node.dsn} dbname={name}"]
        subprocess.run(restore, input=dump, capture_output=True, check=True)
        with node.connect(dbname=name) as other:
            found = other.execute("SELECT current_setting('lc_collate'), 'Z' < 'a', 'z' < 'ö'").fetchone()
            assert found == expected
            assert column(other, "SELECT 'a' = 'A' COLLATE caseless") == [True]
    connection.execute("CREATE DATABASE copied TEMPLATE swedish")
    with node.connect(dbname="copied") as other:
        other.execute("INSERT INTO many VALUES ('a', 'a', 'a')")
        assert column(other, "SELECT caseless = 'A' AND 'z' < 'ö' FROM many") == [True]


@pytest.mark.parametrize(("first", "later"), [pytest.param("C", "", marks=pytest.mark.release), ("", "C")])
def test_the_first_ddl_fixes_the_locale(first: str, later: str) -> None:
    with Server(locale=first) as server:
        with server.connect() as connection:
            connection.execute("BEGIN; CREATE TABLE undone (); ROLLBACK; CREATE TABLE t (k text PRIMARY KEY)")
        server.stop()
        server.settings["locale"] = later
        server.start()
        with server.connect() as connection:
            assert column(connection, "SELECT datcollate FROM pg_database") == [first or "en_US.UTF-8"] * 3


@needs_full_node("the test replaces the node's ICU version")
def test_another_icu_version_is_refused_until_reindex() -> None:
    server = Server(locale="")
    server.module = "tests.other_icu"
    with server:
        with server.connect() as connection:
            connection.execute("CREATE TABLE t (k text PRIMARY KEY, s text UNIQUE); INSERT INTO t VALUES ('b', 'B')")
            connection.execute("CREATE DATABASE d")
        server.stop()
        server.module = "deploy.cli"
        server.start()
        with server.connect() as connection:
            for statement in ("INSERT INTO t VALUES ('a', 'A')", "SELECT * FROM t WHERE k = 'b'", "DELETE FROM t"):
                with pytest.raises(errors.ObjectNotInPrerequisiteState, match="collation version mismatch"):
                    connection.execute(statement)
            assert column(connection, "SELECT k FROM t") == ["b"]
            connection.execute("REINDEX DATABASE")
            connection.execute("INSERT INTO t VALUES ('a', 'A')")
            assert column(connection, "SELECT k FROM t WHERE s = 'B' OR k = 'a' ORDER BY k") == ["a", "b"]
            stale = "SELECT datname FROM pg_database WHERE datcollversion <> pg_database_collation_actual_version(oid)"
            assert column(connection, stale) == ["d"]
            connection.execute("ALTER DATABASE d REFRESH COLLATION VERSION")
            assert column(connection, stale) == []
        server.stop()
        assert server.verify()["ok"]


# ── against a PostgreSQL with ICU ───────────────────────────────────────────────────────────────────────────────────


@pytest.fixture(scope="module")
def with_icu() -> Iterator[Oracle]:
    with icu_oracle() as server:
        yield server


@pytest.mark.release
@needs_icu
@pytest.mark.parametrize("script", SCRIPTS, ids=lambda path: path.stem)
def test_scripts(with_icu: Oracle, script: Path) -> None:
    with Server(locale="") as server:
        found = differences(script, server.dsn, with_icu.dsn, "simple")
    assert not found, "\n".join(found)


ALPHABETS = (
    "aAbBcChHiIsSzZ", "aAáÀäÄåÅæçÇéÉèñÑöÖøßüÜœŁłčČıİǆǅ", "eEaAoO\u0301\u0308\u0323\u0306", "aB019 _-.,'@/€",
    "αΑάσςΣωΩϊΐ", "аАеЕёЁиИйЙяЯїґ", "אבגדשת", "ابتجلمءأآي", "कखगिीाे्", "กขเแาำ่้",
    "あアかカがガーっッ", "中文字日本語一二", "가각나한글", "😀👍🏽❤\ufe0f\u200d",
)  # fmt: skip


@pytest.mark.release
@needs_icu
@pytest.mark.timeout(900)
def test_100000_strings(node: Server, with_icu: Oracle) -> None:
    random = Random(35)
    alphabets = ["".join(random.sample(ALPHABETS, random.choice([1, 1, 2]))) for _ in range(100_000)]
    strings = ["".join(random.choices(alphabet, k=random.randint(1, 9))) for alphabet in alphabets]
    initcap = 'SELECT initcap(s COLLATE "en-US-x-icu") FROM strings'
    with psycopg.connect(with_icu.dsn) as connection:  # Debian 12's ICU 72 takes "@" for a letter.
        if column(connection, "SELECT initcap('a@b')") == ["A@b"]:
            initcap += " WHERE s NOT LIKE '%@%'"
    answers = []
    for dsn in (node.dsn, with_icu.dsn):
        with psycopg.connect(dsn, autocommit=True) as connection:
            connection.execute(CASELESS.replace("caseless", "IF NOT EXISTS caseless"))
            connection.execute("CREATE TABLE strings (n int PRIMARY KEY, s text)")
            with connection.cursor().copy("COPY strings FROM STDIN") as copy:
                for row in enumerate(strings):
                    copy.write_row(row)
            found = {
                "order": column(connection, "SELECT n FROM strings ORDER BY s, n"),
                "comparison": column(connection, "SELECT s < lag(s) OVER (ORDER BY n) FROM strings ORDER BY n"),
                "case": column(connection, "SELECT upper(s) || '|' || lower(s) FROM strings ORDER BY n"),
                "initcap": column(connection, f"{initcap} ORDER BY n"),
                "groups": column(connection, "SELECT min(n) FROM strings GROUP BY s COLLATE caseless ORDER BY 1"),
            }
            for key in ("s", "lower(s)", "s COLLATE caseless"):
                connection.execute(f"CREATE TABLE kept (n int, s text); CREATE UNIQUE INDEX ON kept (({key}))")
                connection.execute("INSERT INTO kept SELECT * FROM strings ORDER BY n ON CONFLICT DO NOTHING")
                found[key] = column(connection, f"SELECT n FROM kept ORDER BY {key}")
                found[f"first by {key}"] = column(connection, f"SELECT n FROM kept ORDER BY {key} LIMIT 3000")
                connection.execute("DROP TABLE kept")
            answers.append(found)
    assert [name for name, values in answers[0].items() if values != answers[1][name]] == []
