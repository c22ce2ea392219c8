"""Each member of PostgreSQL's contrib extensions works as in PostgreSQL, or is refused by name with 0A000.

Method: contrib/members.txt lists the extensions of PostgreSQL 16, and the members of those that Boreal has. Each one is
used in a statement, which must not say that it does not exist. To write the list again, run
`python -m tests.compat.test_contrib DSN` with an empty database of a PostgreSQL 16 that has contrib.

The scripts in contrib/ and random calls are compared with the system's PostgreSQL, because the wheel's has no contrib.
CONTRIB_CALLS sets the number of random calls of each function.
"""

from __future__ import annotations

import os
import random
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import psycopg
import pytest

from frontend.builtin import procs
from frontend.builtin.extensions import EXTENSION_CLASSES, EXTENSIONS
from frontend.builtin.registry import AGGREGATES, SCALARS, SET_RETURNING
from frontend.evaluation.trigger_data import BUILTIN_TRIGGERS
from frontend.sql import functions
from tests.compat.differential import differences
from tests.compat.test_pg_dump import run
from tests.oracle import Oracle, needs_icu, oracle_with_extensions
from tests.server import Server
from tests.tiers import examples

Connection = psycopg.Connection[tuple[object, ...]]
DIRECTORY = Path(__file__).parent / "contrib"
LIST = DIRECTORY / "members.txt"

_MEMBERS = """
    WITH member AS (
        SELECT extname, classid::regclass::text AS kind, objid FROM pg_depend JOIN pg_extension e ON e.oid = refobjid
        WHERE deptype = 'e' AND extname <> 'plpgsql'
    )
    SELECT concat_ws(E'\\t', extname, 'function', proname, oidvectortypes(proargtypes),
                     concat_ws(' ', prorettype::regtype, provolatile, proisstrict, proretset))
    FROM member JOIN pg_proc ON kind = 'pg_proc' AND oid = objid
    UNION SELECT concat_ws(E'\\t', extname, 'operator', oprname, oprleft::regtype, oprright::regtype)
    FROM member JOIN pg_operator ON kind = 'pg_operator' AND oid = objid
    UNION SELECT concat_ws(E'\\t', extname, 'class', opcname, amname, opcintype::regtype, opcdefault)
    FROM member JOIN pg_opclass c ON kind = 'pg_opclass' AND c.oid = objid JOIN pg_am m ON m.oid = opcmethod
    UNION SELECT concat_ws(E'\\t', extname, 'type', typname)
    FROM member JOIN pg_type ON kind = 'pg_type' AND oid = objid AND typcategory <> 'A'
    UNION SELECT concat_ws(E'\\t', extname, 'cast', castsource::regtype, casttarget::regtype)
    FROM member JOIN pg_cast ON kind = 'pg_cast' AND oid = objid
    UNION SELECT concat_ws(E'\\t', extname, 'view', objid::regclass) FROM member WHERE kind = 'pg_class'
    UNION SELECT name || E'\\textension' FROM pg_available_extensions
"""

REFUSED_FUNCTIONS = {
    "daitch_mokotoff", "pgp_key_id", "pgp_pub_decrypt", "pgp_pub_decrypt_bytea",
    "pgp_pub_encrypt", "pgp_pub_encrypt_bytea", "querytree", "system_rows",
}  # fmt: skip
"""The functions that are in pg_proc, but cannot be called."""


def _install_all(connection: Connection) -> None:
    available = {name for (name,) in connection.execute("SELECT name FROM pg_available_extensions")}
    for name in sorted(available & EXTENSIONS.keys() - {"vector"}):
        connection.execute(f'CREATE EXTENSION IF NOT EXISTS "{name}" CASCADE'.encode())


def _statements(extension: str, kind: str, *parts: str) -> list[str]:
    """Return statements that use one member."""
    match kind, parts:
        case "extension", _:
            return [f'CREATE EXTENSION IF NOT EXISTS "{extension}" CASCADE']
        case "function", (name, types, result):
            arguments = ", ".join(
                [f"NULL::{each.replace('anyelement', 'record')}" for each in types.split(", ") if each]
            )
            named = [
                f'GRANT EXECUTE ON FUNCTION "{name}"({types}) TO PUBLIC',
                f"SELECT '{name}({types})'::regprocedure",
            ]
            return named if result.startswith("trigger") else [*named, f'SELECT "{name}"({arguments})']
        case "operator", (name, left, right):
            operand = "" if left == "-" else f"NULL::{left.replace('anyelement', 'record')}"
            return [f"SELECT {operand} {each} NULL::{right}" for each in (name, f"OPERATOR(public.{name})")]
        case "class", (name, method, type_name, is_default):
            table = f"CREATE TYPE e AS ENUM (); CREATE TABLE t (a {type_name.replace('anyenum', 'e')})"
            names = [f"public.{name}", ""] if is_default == "t" else [name]
            is_found = (
                f"SELECT 1 / count(*) FROM pg_index JOIN pg_opclass c ON c.oid = indclass[0] AND opcname = '{name}'"
            )
            return [f"{table}; CREATE INDEX ON t USING {method} (a {each}); {is_found}" for each in names]
        case "type", (name,):
            return [f"SELECT NULL::{name}", f"SELECT '{name}'::regtype"]
        case "cast", (source, target):
            return [f"SELECT NULL::{source}::{target}"]
        case "view", (name,):
            return [f"TABLE {name}"]
    raise ValueError(kind)


@pytest.mark.long
def test_no_member_is_said_not_to_exist() -> None:
    listed = LIST.read_text().splitlines()
    wrong = {}
    with Server() as server, server.connect() as connection:
        _install_all(connection)
        for member in [line.split("\t") for line in listed]:
            for statement in _statements(*member):
                try:
                    with connection.transaction(force_rollback=True):
                        connection.execute(statement.encode())
                except psycopg.errors.FeatureNotSupported as error:
                    # Only what is on the lists may be refused, and never an operator or an operator class.
                    if member[1] in ("operator", "class", "cast"):
                        wrong[statement] = str(error)
                except psycopg.Error as error:
                    if error.sqlstate not in ("22004", "42601"):  # NULL is refused, or a list of columns is needed.
                        wrong[statement] = str(error)
        own = [str(line) for (line,) in connection.execute(_MEMBERS)]
    assert not wrong
    differing = {line.split("\t")[2] for line in set(own) - set(listed) if not line.startswith("vector")}
    assert differing == {"crosstab2", "crosstab3", "crosstab4", "pg_stat_statements_reset"}


def test_functions_without_an_implementation_are_listed() -> None:
    functions.load()
    implemented = {*SCALARS, *SET_RETURNING, *AGGREGATES, *[f"{name}()" for name in BUILTIN_TRIGGERS]}
    every = [proc for own in procs.extension_procs().values() for proc in own]
    assert {proc.source for proc in every if procs.signature_of(proc) not in implemented} == REFUSED_FUNCTIONS


def test_oids_are_distinct() -> None:
    for members in (
        [*procs.all_procs(), *procs.QUALIFIED_PROCS, *[one for own in EXTENSIONS.values() for one in own.functions]],
        [*procs.all_operators(), *procs.extension_operators()],
        EXTENSION_CLASSES,
    ):
        assert len({each.oid for each in members}) == len(members)


@pytest.fixture(scope="module")
def servers() -> Iterator[tuple[Server, Oracle]]:
    with Server() as server, oracle_with_extensions() as oracle:
        for dsn in (server.dsn, oracle.dsn):
            with psycopg.connect(dsn, autocommit=True) as connection:
                _install_all(connection)
        yield server, oracle


@needs_icu
@pytest.mark.long
@pytest.mark.parametrize("mode", ["simple", "extended"])
@pytest.mark.parametrize("script", sorted(DIRECTORY.glob("*.sql")), ids=lambda path: path.stem)
def test_script(servers: tuple[Server, Oracle], script: Path, mode: str) -> None:
    found = differences(script, servers[0].dsn, servers[1].dsn, mode)
    assert not found, "\n".join([f"{len(found)} differences", *found])


@needs_icu
@pytest.mark.long
def test_behavior_that_depends_on_the_minor_release(servers: tuple[Server, Oracle]) -> None:
    """The expected values are those of PostgreSQL 15.20, since the system's server may be older."""
    with servers[0].connect() as own, own.transaction(force_rollback=True):
        own.execute("CREATE EXTENSION IF NOT EXISTS btree_gist")
        distances = "'NaN'::float8 <-> 1, 'NaN'::float8 <-> 'NaN', 'inf'::float8 <-> 'inf', '-inf'::float8 <-> 'inf'"
        assert own.execute(f"SELECT ARRAY[{distances}]::text").fetchone() == ("{Infinity,0,0,Infinity}",)
        own.execute("CREATE TABLE dumped (a int); ALTER TABLE dumped ALTER a SET (pg_attver=5, n_distinct=3)")
        options = own.execute("SELECT attoptions FROM pg_attribute WHERE attrelid = 'dumped'::regclass AND attnum = 1")
        assert options.fetchone() == (["n_distinct=3"],)


@needs_icu
@pytest.mark.long
def test_trigram_words_in_a_unicode_locale(servers: tuple[Server, Oracle]) -> None:
    words = ["हिन्दी", "किताब", "ि", "ที่นี่", "مُحَمَّد", "m²", "²m²", "m", "½", "e\u0301a", "Ⓐb"]
    query = "SELECT a, show_trgm(a), similarity(a, %(word)s) FROM t WHERE a %% %(word)s ORDER BY a"
    found = []
    for server in servers:
        run("psql", server, script="CREATE DATABASE words TEMPLATE template0 LOCALE 'C.UTF-8'")
        with psycopg.connect(server.dsn, dbname="words", autocommit=True) as connection:
            connection.execute("CREATE EXTENSION pg_trgm; CREATE TABLE t AS SELECT generate_series(1, 2000)::text a")
            connection.execute("INSERT INTO t SELECT unnest(%s::text[])", [words])
            connection.execute("CREATE INDEX ON t USING gin (a gin_trgm_ops); ANALYZE t")
            found.append([connection.execute(query, {"word": word}).fetchall() for word in words])
    assert found[0] == found[1]


def _joined(parts: str, most: int, between: str = "") -> Callable[[random.Random], str]:
    return lambda chance: between.join(chance.choices(parts.split("/"), k=chance.randint(0, most)))


def _array(element: Callable[[random.Random], str]) -> Callable[[random.Random], str]:
    return lambda chance: "{" + ",".join([f'"{element(chance)}"' for _ in range(chance.randrange(5))]) + "}"


def _boolean(operands: str) -> Callable[[random.Random], str]:
    def make(chance: random.Random, depth: int = 0) -> str:
        form = chance.choice(["#", "#", "!#", "(#)", "# & #", "#|#", "# | # & #"])
        if form == "#" or depth > 2:
            return chance.choice(operands.split("/") if chance.random() < 0.98 else ["", "(", ")", "1 1", "1)|(1"])
        first, *rest = form.split("#")
        return first + "".join([make(chance, depth + 1) + each for each in rest])

    return make


_SYLLABLES = (
    "a/e/i/o/u/y/a/e/i/o/b/c/d/f/g/h/j/k/l/m/n/p/q/r/s/t/v/w/x/z/ /-/é/ch/cc/gh/gn/sch/th/ll/mb/er/ia/cz/witz/sk/jose/"
    "san /van /mc/anger/ier/sugar/caesar/or/ar/gg/ough/tion/eim/dg/sc/aux/ed"
)
_PATH = _joined("a/b/c/A/ab/a_b", 4, ".")
VALUES: dict[str, Callable[[random.Random], str]] = {
    "text": _joined(_SYLLABLES, 5),
    "int4": lambda chance: str(chance.randint(-4, 6)),
    "_int4": _array(lambda chance: str(chance.randint(-1, 5))),
    "query_int": _boolean("1/2/3/-1/010"),
    "ltree": _PATH,
    "_ltree": _array(_PATH),
    "lquery": lambda chance: _joined("a/b/*/*/!a/a@/a*|b/b%/*{1}/a{,2}", 3, ".")(chance) or "*",
    "ltxtquery": _boolean("a/b/c/a*/a@/b%/A*@"),
}
VALUES["_lquery"] = _array(VALUES["lquery"])

# The sign of ltree_cmp is the same, and levenshtein_less_equal may return any number above its limit.
_WRAPPED = {"ltree_cmp": "sign({})", "levenshtein_less_equal": "least({}, abs({last}) + 1)"}


def _outcome(connection: Connection, query: str, arguments: dict[str, str]) -> object:
    try:
        return connection.execute(query.encode(), arguments).fetchone()
    except psycopg.Error as error:
        return error.sqlstate


@needs_icu
@pytest.mark.long
@pytest.mark.parametrize("extension", ["fuzzystrmatch", "intarray", "ltree"])
def test_random_calls(servers: tuple[Server, Oracle], extension: str) -> None:
    wrong = []
    with servers[0].connect() as own, psycopg.connect(servers[1].dsn, autocommit=True) as oracle:
        for function in EXTENSIONS[extension].functions:
            name, _, rest = function.signature[:-1].partition("(")
            if name in REFUSED_FUNCTIONS or (extension == "ltree" and "text" in rest):
                continue
            types, chance = rest.split(","), random.Random(function.signature)
            given = [f"%({place})s::{each}" for place, each in enumerate(types)]
            if name.startswith("levenshtein"):  # Negative costs are meaningless.
                given[2:] = [f"abs({each})" for each in given[2:]]
            call = _WRAPPED.get(name, "{}").format(f"{name}({', '.join(given)})", last=given[-1])
            query = f"SELECT {call}::text, {given[-1]}::text"
            for _ in range(examples(int(os.environ.get("CONTRIB_CALLS", "60")))):
                arguments = {str(place): VALUES[each](chance) for place, each in enumerate(types)}
                if (found := _outcome(own, query, arguments)) != (wanted := _outcome(oracle, query, arguments)):
                    wrong.append(f"{name}{tuple(arguments.values())}: {found}, expected {wanted}")
    assert not wrong, "\n".join([str(len(wrong)), *sorted(wrong, key=len)[:40]])


@needs_icu
@pytest.mark.long
def test_a_dump_is_the_same_and_can_be_restored(servers: tuple[Server, Oracle]) -> None:
    script = """CREATE SCHEMA x; CREATE EXTENSION ltree SCHEMA x; CREATE EXTENSION intarray SCHEMA x;
        CREATE EXTENSION bloom SCHEMA x; CREATE EXTENSION btree_gist SCHEMA x; CREATE EXTENSION moddatetime SCHEMA x;
        CREATE EXTENSION tsm_system_rows SCHEMA x; SET search_path = public, x;
        CREATE TABLE t (n int, a int[], p ltree, q ltxtquery, at timestamptz, w tsvector, CHECK (# a < 9));
        CREATE INDEX ON t USING bloom (n) WITH (length = 80); CREATE INDEX ON t USING gin (a gin__int_ops);
        CREATE INDEX ON t USING gist (p gist_ltree_ops (siglen = 100), n gist_int4_ops); CREATE INDEX ON t (w);
        CREATE TRIGGER touch BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION moddatetime(at);
        CREATE VIEW v AS SELECT n <-> 5 AS d, p @ 'a & !c' AS m, a @@ '1|2' AS b FROM t TABLESAMPLE system_rows(5);
        INSERT INTO t VALUES (1, '{1}', 'a.b', 'a|b*');"""
    options = ("--quiet", "--set=ON_ERROR_STOP=1", "--no-align", "--tuples-only")
    for source, target in (servers, servers[::-1]):
        run("psql", source, *options, script=f"CREATE DATABASE source; \\connect source\n{script}")
        dumped = run("pg_dump", source, f"--dbname={source.dsn} dbname=source")
        assert "USING gist (p x.gist_ltree_ops (siglen='100'), n)" in dumped
        assert "ACCESS METHOD" not in dumped
        check = "UPDATE public.t SET n = 2 RETURNING at = now(), q; TABLE public.v"
        restore = f"CREATE DATABASE target; \\connect target\n{dumped}\n{check}"
        assert run("psql", target, *options, script=restore).split("\n")[-3:-1] == ["t|a | b*", "3|t|t"]


@needs_icu
@pytest.mark.long
def test_pgp_options_in_both_directions(servers: tuple[Server, Oracle]) -> None:
    with servers[0].connect() as own, psycopg.connect(servers[1].dsn, autocommit=True) as oracle:
        for writer, reader in ((own, oracle), (oracle, own)):
            for options in ("s2k-mode=0", "s2k-mode=1, cipher-algo=aes256", "compress-algo=1, compress-level=9"):
                message = writer.execute("SELECT pgp_sym_encrypt('secret', 'key', %s)", (options,)).fetchone()
                assert reader.execute("SELECT pgp_sym_decrypt(%s, 'key')", message).fetchone() == ("secret",)


if __name__ == "__main__":
    with psycopg.connect(sys.argv[1], autocommit=True) as postgresql:
        _install_all(postgresql)
        LIST.write_text("".join(sorted([f"{line}\n" for (line,) in postgresql.execute(_MEMBERS)])))
