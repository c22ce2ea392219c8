"""Text search and jsonpath give PostgreSQL's results for random arguments.

Each generator returns an expression and its arguments. Both servers evaluate it, and must return the same text or the
same SQLSTATE. The inputs are made of fragments that are significant to the parsers, so that most of their states and
transitions occur in a few hundred cases. `make fuzz` runs ten times as many.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from random import Random
from typing import Any

import psycopg
import pytest

from tests.oracle import Oracle
from tests.server import Server
from tests.tiers import FUZZ, salted

CASES = 1500 if FUZZ else 150

Case = tuple[str, list[Any]]
Connection = psycopg.Connection[Any]

_FRAGMENTS = (
    *"abexE1205..--//@@::__  <>&;#~+'\"\\=?!,\n", "com", "org", "http", "://", "www.", ".com", "..", "./", "42", "1.2",
    "<a ", "</", "/>", "<!--", "-->", "<?x", "<!D", "<script>", "</script>", "<style ", "</style>", "&#", "&#x", "é",
    "Ж", "ß", "—", "“", "\u0301", "\u00a0", "\u2003", "中", "running", "The",
)  # fmt: skip
_WORDS = (
    "the", "of", "and", "a", "is", "cat", "cats", "dog", "running", "runs", "quickly", "sea", "ship", "shipping",
    "Water", "well-known", "x1", "42", "3.14", "<b>", "me@example.com", "example.com/a", "café", "anyway,", "stone.",
)  # fmt: skip
_LEXEMES = ("a", "ab", "abc", "b", "c", "d")


def _joined(random: Random, parts: tuple[str, ...], count_max: int, separator: str = "") -> str:
    text = separator.join(random.choices(parts, k=random.randint(0, count_max)))
    # PostgreSQL loses the text of a tag that ends with an escape inside an unclosed quote.
    return text + "  " if "<" in text and text[-2:-1] == "\\" else text


def _vector(random: Random) -> str:
    def positions() -> str:
        return ",".join(
            [f"{random.randint(1, 9)}{random.choice(('', '', *'ABC'))}" for _ in range(random.randint(1, 3))]
        )

    share = random.choice((0, 0, 0, 0.3))
    lexemes = random.sample(_LEXEMES, random.randint(0, len(_LEXEMES)))
    return " ".join([lexeme if random.random() < share else f"{lexeme}:{positions()}" for lexeme in lexemes])


def _query(random: Random, words: tuple[str, ...] = _LEXEMES, depth: int = 3, *, has_flags: bool = True) -> str:
    if not depth or random.random() < 0.25:
        # A word is always or never a prefix: PostgreSQL ranks by an arbitrary one of the terms with the same lexeme.
        word = random.choice(words)
        flags = "*" * (word in ("ab", "ship")) + random.choice(("", "", "", "AB", "D"))
        return f"'{word}':{flags}" if flags and has_flags else f"'{word}'"
    left, right = (_query(random, words, depth - 1, has_flags=has_flags) for _ in "lr")
    operator = random.choice(("&", "&", "|", "|", "<->", "<->", "<2>", "<0>", "!"))
    return f"!{left}" if operator == "!" else f"({left} {operator} {right})"


def _headline(random: Random) -> Case:
    least = random.randint(1, 5)
    options = (
        f"MinWords={least}, MaxWords={least + random.randint(1, 6)}, ShortWord={random.randint(0, 4)}, "
        f"MaxFragments={random.choice((0, 0, 1, 3))}, HighlightAll={random.random() < 0.1}"
    )
    arguments = [_joined(random, _WORDS, 50, " "), _query(random, _WORDS, 2), options]
    return "ts_headline(%s::text, to_tsquery(%s), %s)", arguments


def _rewrite(random: Random) -> Case:
    queries = [_query(random, _LEXEMES[:3], depth, has_flags=False) for depth in (3, 1, 2)]
    return "ts_rewrite(%s::tsquery, %s::tsquery, %s::tsquery)", [*queries[:2], random.choice((queries[2], "z", ""))]


def _document(random: Random, depth: int = 3) -> object:
    kind = random.random() if depth else 1
    if kind < 0.35:
        return [_document(random, depth - 1) for _ in range(random.randint(0, 3))]
    if kind < 0.7:
        return {key: _document(random, depth - 1) for key in random.sample("abc", random.randint(0, 3))}
    return random.choice(
        (0, 1, 2, -1.5, None, True, "a", "ab", "2.50", "2020-01-02", "2020-01-02 03:04:05+06", "7:08:09")
    )


def _path(random: Random, depth: int, starts: tuple[str, ...]) -> str:
    def accessor() -> str:
        if depth and random.random() < 0.25:
            return f" ? ({_predicate(random, depth - 1, ('@', '@', *starts))})"
        if random.random() < 0.2:
            return f".{random.choice(('type', 'size', 'abs', 'floor', 'double', 'datetime'))}()"
        return random.choice((
            ".a", ".b", ".*", "[*]", "[*]", "[0]", "[last]", "[1 to last, 0]", ".**{1}", ".**{2 to last}",
            ".**{last}", ".keyvalue().key",
        ))  # fmt: skip

    if depth and random.random() < 0.2:
        left, right = _path(random, depth - 1, starts), _path(random, depth - 1, starts)
        return f"({left} {random.choice('+-*/%')} {right})" if random.random() < 0.8 else f"-{left}"
    if random.random() < 0.2:
        return random.choice(("1", "0", "2.5", '"a"', "null", "true", "$x"))
    return random.choice(starts) + "".join([accessor() for _ in range(random.randint(0, 3))])


def _predicate(random: Random, depth: int, starts: tuple[str, ...]) -> str:
    if depth and random.random() < 0.4:
        left, right = _predicate(random, depth - 1, starts), _predicate(random, depth - 1, starts)
        return random.choice((f"({left} && {right})", f"{left} || {right}", f"!({left})", f"({left}) is unknown"))
    left, right = _path(random, depth, starts), _path(random, depth, starts)
    comparison = f"{left} {random.choice(('==', '!=', '<', '>='))} {right}"
    return random.choice(
        (*[comparison] * 4, f"exists({left})", f'{left} starts with "a"', f'{left} like_regex "B$" flag "i"')
    )


def _path_query(random: Random) -> Case:
    path = random.choice(("", "strict ")) + random.choice((_path, _path, _predicate))(random, 2, ("$",))
    function = random.choice(("query_array", "query_array", "query_array_tz", "exists", "match", "query_first"))
    arguments = [json.dumps(_document(random)), path, json.dumps({"x": _document(random, 1)}), random.random() < 0.5]
    return f"jsonb_path_{function}(%s::jsonb, %s::jsonpath, %s::jsonb, %s)", arguments


_PATH_SYNTAX = (
    *'$$$..a1 0e_-+*()[]"\\',
    "?(@",
    ">1)",
    "last",
    " to ",
    "**",
    "{2}",
    "0x",
    "u00e9",
    "size()",
    "/*",
    "*/",
)
_SYNTAX = (*"ab  ''\\::,,12*AbD!&|()", "<->", "<2>", "<", "é", "0")
_WEB = (*_WORDS[:9], *'   ""--!&(<:', " or ", "OR", "é", "'", "\\")

GENERATORS: dict[str, Callable[[Random], Case]] = {
    "tokens": lambda random: ("array(SELECT ts_parse('default', %s))", [_joined(random, _FRAGMENTS, 14)]),
    "documents": lambda random: (
        "to_tsvector(%s::regconfig, %s::text)",
        [random.choice(("english", "simple", "german")), _joined(random, _FRAGMENTS + _WORDS + (" ",) * 40, 40)],
    ),
    "tsvector input": lambda random: ("%s::tsvector", [_joined(random, _SYNTAX, 8)]),
    "tsquery input": lambda random: ("%s::tsquery", [_joined(random, _SYNTAX, 8)]),
    "to_tsquery": lambda random: ("to_tsquery(%s)", [_query(random, (*_WORDS, "the cat of a dog", "of the"))]),
    "search strings": lambda random: (
        "(SELECT (websearch_to_tsquery(t), plainto_tsquery(t), phraseto_tsquery(t)) FROM (SELECT %s::text) v (t))",
        [_joined(random, _WEB, 10)],
    ),
    "matches and ranks": lambda random: (
        "(SELECT (v @@ q, ts_rank(v, q, n), ts_rank_cd(v, q, n), querytree(q), tsquerysend(q), tsvectorsend(v))"
        " FROM (SELECT %s::tsvector, %s::tsquery, %s::int) t (v, q, n))",
        [_vector(random), _query(random), random.choice((0, random.randrange(64)))],
    ),
    "operators": lambda random: (
        "(SELECT (a || b, a < b, setweight(a, 'B', '{a,c}'), ts_filter(a, '{a,d}'), p < q, p @> q, p <-> !!q)"
        " FROM (SELECT %s::tsvector, %s::tsvector, %s::tsquery, %s::tsquery) t (a, b, p, q))",
        [_vector(random), _vector(random), _query(random, depth=1), _query(random, depth=1)],
    ),
    "ts_rewrite": _rewrite,
    "headlines": _headline,
    "jsonpath input": lambda random: ("%s::jsonpath", [_joined(random, _PATH_SYNTAX, 6)]),
    "jsonpath output": lambda random: ("%s::jsonpath", [_predicate(random, 2, ("$",))]),
    "jsonpath queries": _path_query,
}


def _result(connection: Connection, case: Case) -> object:
    try:
        return connection.execute(f"SELECT ({case[0]})::text", case[1]).fetchall()
    except psycopg.Error as error:
        return error.sqlstate


def differences(ours: Connection, theirs: Connection, name: str, count: int) -> Iterator[tuple[Case, object, object]]:
    """Yield (case, Boreal's result, PostgreSQL's result) for the cases of one generator in which the two differ."""
    random = Random(salted(name))
    for _ in range(count):
        case = GENERATORS[name](random)
        if (found := _result(ours, case)) != (expected := _result(theirs, case)):
            yield case, found, expected


@pytest.mark.fuzz
@pytest.mark.parametrize("name", GENERATORS)
def test_random_arguments(boreal: Server, oracle: Oracle, name: str) -> None:
    with boreal.connect() as ours, psycopg.connect(oracle.dsn, autocommit=True) as theirs:
        assert next(differences(ours, theirs, name, CASES), None) is None


@pytest.mark.fuzz
def test_text_in_a_unicode_locale(boreal: Server, oracle: Oracle) -> None:
    with boreal.connect() as ours, psycopg.connect(oracle.dsn, autocommit=True) as theirs:
        for connection in (ours, theirs):
            connection.execute("CREATE DATABASE unicode_words TEMPLATE template0 LOCALE 'C.utf8'")
        with (
            boreal.connect(dbname="unicode_words") as our_own,
            psycopg.connect(oracle.dsn, dbname="unicode_words", autocommit=True) as their_own,
        ):
            found = next(differences(our_own, their_own, "documents", CASES), None)
        for connection in (ours, theirs):
            connection.execute("DROP DATABASE unicode_words WITH (FORCE)")
    assert found is None
