"""More than fifty hostile or heavy statements, and the results that they must nevertheless return.

The expected results are PostgreSQL's, as `python -m loadtest.noisy_neighbor --nodes postgresql` shows. Both a result
and an error are listed where the outcome depends on a limit that PostgreSQL leaves to the installation, such as nesting
depth or statement memory.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass

TOO_DEEP = "54001"
PARSER_FULL = "42601"
"""The SQLSTATE with which PostgreSQL reports that its parser's stack is full."""
SERIALIZATION_FAILURE = "40001"
"""The SQLSTATE if the previous run, whose client disconnected, committed during this run."""
OUT_OF_MEMORY = "53200"
"""The SQLSTATE if a statement needs more memory than `forked_worker_bytes_max`. PostgreSQL has no such limit."""
ENDLESS: tuple[str, ...] = ()
"""No result is expected: the statement runs until it is interrupted."""

_DOCUMENTS = 60
_DOCUMENT_BYTES = 2_000_000


@dataclass(frozen=True, slots=True)
class Scale:
    """Row counts of the large tables: `big` is used for reads and `half` for writes."""

    big: int
    half: int


FULL = Scale(3_000_000, 500_000)
QUICK = Scale(100_000, 50_000)
STEP_ROWS = 250_000


def tables(scale: Scale) -> Iterator[str]:
    """Yield the SQL that creates the test tables and fills them in moderately sized transactions."""
    yield "CREATE TABLE big (id int PRIMARY KEY, value int NOT NULL, note text)"
    for start in range(1, scale.big + 1, STEP_ROWS):
        end = min(start + STEP_ROWS - 1, scale.big)
        yield f"INSERT INTO big SELECT i, i % 1000, 'note ' || i FROM generate_series({start}, {end}) AS i(i)"
    yield "CREATE TABLE half (id int PRIMARY KEY, value int NOT NULL)"
    yield from fill_half(scale)
    yield "CREATE TABLE sink (id int, value int, note text)"
    yield "CREATE TABLE child (id int PRIMARY KEY, big int NOT NULL REFERENCES big DEFERRABLE INITIALLY DEFERRED)"
    yield "CREATE TABLE docs (id int PRIMARY KEY, body text)"
    for number in range(_DOCUMENTS):
        yield f"INSERT INTO docs VALUES ({number}, repeat('x', {_DOCUMENT_BYTES}))"
    for number in range(0, 500, 50):
        yield ";".join(
            f"CREATE TABLE many_{each} (id int PRIMARY KEY, a text, b int)" for each in range(number, number + 50)
        )


def fill_half(scale: Scale) -> Iterator[str]:
    """Yield the SQL that resets table `half` to its initial rows."""
    yield "TRUNCATE half"
    for start in range(1, scale.half + 1, STEP_ROWS):
        yield (
            f"INSERT INTO half SELECT i, i FROM generate_series({start}, {min(start + STEP_ROWS - 1, scale.half)}) AS "
            "i(i)"
        )


@dataclass(frozen=True, slots=True)
class Hostile:
    """A hostile or heavy statement.

    Attributes:
        text: The SQL, or a function that builds it if it is long or depends on the table sizes.
        answers: The acceptable results, each a first result value, a command tag or a SQLSTATE.
        sessions: Number of sessions that run it concurrently.
        reads: Whether the client reads the results. A client that does not read disconnects after a while.
        parameters: Returns the parameters to send with the extended query protocol.
        copied: Yields the data for COPY FROM STDIN.
        undo: SQL that restores the tables, whether or not the statement committed.
        simple_only: True if the statement cannot be sent with the extended query protocol.
    """

    name: str
    text: str | Callable[[Scale], str]
    answers: tuple[str, ...] | Callable[[Scale], str]
    sessions: int = 1
    reads: bool = True
    parameters: Callable[[], tuple[bytes, ...]] | None = None
    copied: Callable[[Scale], Iterator[bytes]] | None = None
    undo: str | Callable[[Scale], Iterator[str]] = ""
    simple_only: bool = False

    def sql(self, scale: Scale) -> str:
        """Return the statement's SQL text."""
        return self.text if isinstance(self.text, str) else self.text(scale)

    def expected(self, scale: Scale) -> tuple[str, ...]:
        """Return the acceptable results. They include 40001 for a statement that writes."""
        answers = (self.answers(scale),) if callable(self.answers) else self.answers
        return (*answers, SERIALIZATION_FAILURE) if self.undo else answers

    def restoring(self, scale: Scale) -> Iterator[str]:
        """Yield the statements that restore the tables (see `undo`)."""
        if callable(self.undo):
            yield from self.undo(scale)
        elif self.undo:
            yield self.undo


def _copied_rows(scale: Scale) -> Iterator[bytes]:
    for start in range(0, scale.half, 1000):
        yield "".join(f"{number}\t{number}\tnote\n" for number in range(start, start + 1000)).encode()


_OBJECT = '{"a": [1, 2, 3]}'
_LETTER = "'a'"
_EMPTY_SINK = "TRUNCATE sink"
_A200 = "repeat('a', 200)"
_LOG = "repeat('2026-12-18 17:24:10 INFO all is well; ', 500)"

REGULAR_EXPRESSIONS = (
    Hostile("regex a*a*a*", f"SELECT {_A200} ~ 'a*a*a*a*a*b'", ("f",)),
    Hostile("regex (a|aa)+", "SELECT (repeat('a', 40) || 'b') ~ '^(a|aa)+$'", ("f",)),
    Hostile("regex (a*)*", "SELECT repeat('a', 5000) ~ '^(a*)*b$'", ("f",)),
    Hostile("SIMILAR TO", f"SELECT {_A200} SIMILAR TO 'a*a*a*a*a*b'", ("f",)),
    Hostile(
        "regexp_replace blanks", r"SELECT length(regexp_replace(repeat(' ', 20000) || 'x', '\s+$', ''))", ("20001",)
    ),
    Hostile("regexp_match in a log", f"SELECT regexp_match({_LOG}, '.*error.*') IS NULL", ("t",)),
    Hostile(
        "regexp_matches, 100,000",
        r"SELECT count(*) FROM regexp_matches(repeat('ab ', 100000), '\w+', 'g')",
        ("100000",),
    ),
    Hostile(
        "regexp_split, 100,000",
        r"SELECT count(*) FROM regexp_split_to_table(repeat('a , b,', 50000), '\s*,\s*')",
        ("100001",),
    ),
    Hostile("regex back reference", r"SELECT repeat('a', 2000) ~ '^(a+)(a+)\1\2b$'", ("f",)),
    Hostile("regex on every row", r"SELECT count(*) FROM big WHERE note ~ '^(\w+\s?)*!$'", ("0",)),
    Hostile(
        "regex, prepared", "SELECT $1::text ~ $2::text", ("f",), parameters=lambda: (b"a" * 200, b"(a*)*a*a*a*a*b")
    ),
    Hostile("LIKE %a%a%", "SELECT repeat('a', 20000) LIKE '%a%a%a%a%a%a%b'", ("f",)),
    Hostile("20 concurrent regexes", f"SELECT {_A200} ~ 'a*a*a*a*a*b'", ("f",), sessions=20),
)

HUGE_TEXTS = (
    Hostile(
        "VALUES, 10,000 rows",
        lambda _: "INSERT INTO sink VALUES " + ",".join(f"({i}, {i}, 'note {i}')" for i in range(10_000)),
        ("INSERT 0 10000",),
        undo=_EMPTY_SINK,
    ),
    Hostile(
        "IN, 30,000 elements",
        lambda _: f"SELECT count(*) FROM probe WHERE k IN ({','.join(map(str, range(1, 30_001)))})",
        ("1000",),
    ),
    Hostile(
        "OR, 5,000 terms",
        lambda _: f"SELECT count(*) FROM probe WHERE {' OR '.join(f'k = {i}' for i in range(1, 5_001))}",
        ("1000",),
    ),
    Hostile(
        "INSERT of 10 MB",
        lambda _: f"INSERT INTO sink VALUES (1, 1, '{'x' * 10_000_000}')",
        ("INSERT 0 1",),
        undo=_EMPTY_SINK,
    ),
    Hostile(
        "jsonb of 20 MB",
        lambda _: f"SELECT jsonb_array_length('[{','.join([_OBJECT] * 1_100_000)}]'::jsonb)",
        ("1100000",),
    ),
    Hostile("parameter of 10 MB", "SELECT length($1::text)", ("10000000",), parameters=lambda: (b"x" * 10_000_000,)),
    Hostile(
        "ANY, 100,000 elements",
        "SELECT count(*) FROM probe WHERE k = ANY ($1::int[])",
        ("1000",),
        parameters=lambda: (f"{{{','.join(map(str, range(1, 100_001)))}}}".encode(),),
    ),
    Hostile("5,000 parentheses", lambda _: f"SELECT {'(' * 5000}1{')' * 5000}", ("1", TOO_DEEP)),
    Hostile("5,000 calls nested", lambda _: f"SELECT {'abs(' * 5000}1{')' * 5000}", ("1", TOO_DEEP, PARSER_FULL)),
    Hostile("5,000 times ||", lambda _: f"SELECT length({'||'.join([_LETTER] * 5000)})", ("5000", TOO_DEEP)),
    Hostile(
        "2,000 UNION ALL",
        lambda _: f"SELECT count(*) FROM ({' UNION ALL '.join(['SELECT 1'] * 2000)}) u",
        ("2000", TOO_DEEP),
    ),
    Hostile("100,000 columns", lambda _: f"SELECT {','.join(['1'] * 100_000)}", ("54011",)),
    Hostile("5,000 statements", lambda _: "SELECT 1;" * 5000, ("1",), simple_only=True),
    Hostile("comment of 10 MB", lambda _: f"/* {'x ' * 5_000_000} */ SELECT 1", ("1",)),
)

LARGE_VALUES = (
    Hostile("repeat, 900 MB", "SELECT length(repeat('x', 900000000))", ("900000000",)),
    Hostile("repeat, 900 MB sent", "SELECT repeat('x', 900000000)", ("900000000 bytes", OUT_OF_MEMORY)),
    Hostile("md5 of 500 MB", "SELECT length(md5(repeat('x', 500000000)))", ("32",)),
    Hostile("format, 1 GB", "SELECT length(format('%1000000000s', 'x'))", ("1000000000", OUT_OF_MEMORY)),
    Hostile("lpad, 250 MB", "SELECT length(lpad('x', 250000000, 'ab'))", ("250000000",)),
    Hostile(
        "replace, to 900 MB", "SELECT length(replace(repeat('a', 900000), 'a', repeat('b', 1000)))", ("900000000",)
    ),
    Hostile(
        "string_agg, 400 MB",
        "SELECT length(string_agg(repeat('x', 1000), '')) FROM generate_series(1, 400000)",
        ("400000000",),
    ),
    Hostile(
        "arrays of 1 M compared", "SELECT array_agg(i) = array_agg(i) FROM generate_series(1, 1000000) AS i(i)", ("t",)
    ),
    Hostile("array_fill, 10 M", "SELECT array_length(array_fill(0, ARRAY[10000000]), 1)", ("10000000",)),
    Hostile(
        "jsonb_pretty, 100,000",
        "SELECT length(jsonb_pretty(jsonb_agg(jsonb_build_object('a', 1)))) FROM generate_series(1, 100000)",
        ("2800002",),
    ),
    Hostile(
        "json_agg of rows", "SELECT json_array_length(json_agg(b)) FROM (SELECT * FROM big LIMIT 100000) b", ("100000",)
    ),
    Hostile("json, 100,000 deep", "SELECT length(repeat('[', 100000)::json::text)", (TOO_DEEP,)),
    Hostile("factorial(20000)", "SELECT length(factorial(20000)::text)", ("77338",)),
    Hostile("power, 50,000 digits", "SELECT length(trunc(power(10::numeric, 50000))::text)", ("50001",)),
    Hostile("sqrt, 50,000 digits", "SELECT length(trunc(sqrt(repeat('9', 50000)::numeric))::text)", ("25000", "25001")),
    Hostile(
        "product, 60,000 digits",
        "SELECT length((repeat('9', 60000)::numeric * repeat('9', 60000)::numeric)::text)",
        ("120000",),
    ),
)

MANY_ROWS = (
    Hostile("count(*) of big, 10 ×", "SELECT count(*) FROM big", lambda scale: str(scale.big), sessions=10),
    Hostile(
        "sort of big",
        "SELECT count(*) FROM (SELECT id FROM big ORDER BY note DESC OFFSET 0) s",
        lambda scale: str(scale.big),
    ),
    Hostile(
        "groups of big",
        "SELECT count(*) FROM (SELECT note, count(*) FROM big GROUP BY note) s",
        lambda scale: str(scale.big),
    ),
    Hostile(
        "window over big",
        "SELECT max(n) FROM (SELECT row_number() OVER (ORDER BY value) AS n FROM big) s",
        lambda scale: str(scale.big),
    ),
    Hostile("join without a key", "SELECT count(*) FROM big a JOIN big b ON a.value + 1 < b.value % 7", ENDLESS),
    Hostile(
        "cross join of series",
        "SELECT count(*) FROM generate_series(1, 100000) a, generate_series(1, 100000) b",
        ENDLESS,
    ),
    Hostile("series of 10⁹", "SELECT count(*) FROM generate_series(1, 1000000000)", ENDLESS),
    Hostile(
        "recursion without end",
        "WITH RECURSIVE r(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM r) SELECT count(*) FROM r",
        ENDLESS,
    ),
    Hostile(
        "recursion that doubles",
        (
            "WITH RECURSIVE r(t) AS (SELECT 'x' UNION ALL SELECT t || t FROM r WHERE length(t) < 200000000) SELECT "
            "max(length(t)) FROM r"
        ),
        ("268435456",),
    ),
    Hostile("300 MB of rows, read", "SELECT repeat('x', 1000) FROM generate_series(1, 300000)", ("1000 bytes",)),
    Hostile(
        "rows of 50 MB, unread", "SELECT repeat('x', 50000000) FROM generate_series(1, 1000)", ENDLESS, reads=False
    ),
    Hostile("documents, unread, 10 ×", "SELECT * FROM docs a, docs b", ENDLESS, sessions=10, reads=False),
)

CHANGES = (
    Hostile("COPY", "COPY sink FROM STDIN", lambda scale: f"COPY {scale.half}", copied=_copied_rows, undo=_EMPTY_SINK),
    Hostile(
        "INSERT … SELECT",
        "INSERT INTO sink SELECT * FROM half, (SELECT 'note') n",
        lambda scale: f"INSERT 0 {scale.half}",
        undo=_EMPTY_SINK,
    ),
    Hostile(
        "deferred foreign keys",
        "INSERT INTO child SELECT id, id FROM half",
        lambda scale: f"INSERT 0 {scale.half}",
        undo="TRUNCATE child",
    ),
    Hostile(
        "UPDATE",
        "UPDATE half SET value = value + 1",
        lambda scale: f"UPDATE {scale.half}",
        undo="UPDATE half SET value = 0 WHERE id = 1",
    ),
    Hostile("DELETE", "DELETE FROM half", lambda scale: f"DELETE {scale.half}", undo=fill_half),
    Hostile(
        "CREATE INDEX",
        "CREATE INDEX half_value ON half (value)",
        ("CREATE INDEX",),
        undo="DROP INDEX IF EXISTS half_value",
    ),
    Hostile(
        "ALTER … TYPE",
        "ALTER TABLE half ALTER value TYPE bigint",
        ("ALTER TABLE",),
        undo="ALTER TABLE half ALTER value TYPE int",
    ),
    Hostile(
        "CREATE TABLE AS",
        "CREATE TABLE made AS SELECT * FROM half",
        lambda scale: f"SELECT {scale.half}",
        undo="DROP TABLE IF EXISTS made",
    ),
)

CATALOG_QUERIES = (
    Hostile(
        "columns of 500 tables",
        "SELECT count(*) >= 1500 FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid JOIN pg_type t ON t.oid = "
        "a.atttypid "
        "WHERE c.relname LIKE 'many%' AND a.attnum > 0",
        ("t",),
    ),
    Hostile(
        "information_schema",
        "SELECT count(*) FROM information_schema.columns c JOIN information_schema.table_constraints t USING "
        "(table_schema, table_name) "
        "WHERE table_name LIKE 'many%'",
        ("6000", "3000", "1500"),
    ),
    Hostile("pg_attribute × itself", "SELECT count(*) FROM pg_attribute a, pg_attribute b, pg_attribute c", ENDLESS),
)

ALL = (*REGULAR_EXPRESSIONS, *HUGE_TEXTS, *LARGE_VALUES, *MANY_ROWS, *CHANGES, *CATALOG_QUERIES)
