"""Goal: statements share a fingerprint only if they differ just in literals, and literal lifting is exact and fast.

Method: examples, and properties checked on the corpus and on generated literals. Substituting the literals back into
the fingerprint must reproduce the original tokens. The parser must turn the same literals into parameters at the same
positions, or mark them as fixed. Texts with different meanings must never share a fingerprint. Speed is measured on
pgbench's statements, with a margin for slow machines.
"""

from __future__ import annotations

import time
import timeit
from decimal import Decimal

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from frontend.errors import SqlError
from frontend.services.statement_statistics import StatementStatistics
from frontend.sql.parser import ast
from frontend.sql.parser.fingerprint import Literal, fingerprint, literals_of, without_comments
from frontend.sql.parser.lexer import tokenize
from frontend.sql.parser.statements import Parsed, parse
from frontend.types.numeric import parse_numeric
from tests.frontend.sql.corpus import mutated, statements
from tests.tiers import examples

MARKS = {"\0i": "INTEGER", "\0l": "INTEGER", "\0n": "number", "\0s": "STRING"}


@pytest.mark.parametrize(
    ("text", "key", "values"),
    [
        ("select 1", "select \0i", [1]),
        ("select a + -123 from t1", "select a + -\0i from t1", [123]),
        ("select 'it''s'", "select \0s", ["it's"]),
        ("select 2147483647, 2147483649", "select \0i, \0l", [2147483647, 2147483649]),
        ("select 9223372036854775807, 9223372036854775809", "select \0l, \0n", [2**63 - 1, Decimal(2**63 + 1)]),
        ("select -2147483648", "select -2147483648", None),  # its type depends on the sign
        ("select 1.50, 1e3", "select \0n, \0n", [Decimal("1.50"), Decimal("1e3")]),
        ('select "a1" from "t 2" where x=3', 'select "a1" from "t 2" where x=\0i', [3]),
        ("select 1;", "select \0i;", [1]),
        ("select a1, t2.c3, a$4", "select a1, t2.c3, a$4", None),
        ("select x[1:2]", "select x[\0i:\0i]", [1, 2]),
        ("begin", "begin", []),
        ("select 'é'", "select \0s", ["é"]),
        ("select '\\'", "select \0s", ["\\"]),
    ],
)
def test_examples(text: str, key: str, values: list[int | Decimal | str] | None) -> None:
    assert fingerprint(text) == (key, values)


@pytest.mark.parametrize(
    "text",
    [
        "select e'a'",
        "select E'\\''",
        "select b'1'",
        "select u&'a'",
        "select 'a'\n'b'",
        "select $1, 2",
        "select $$a 1$$",
        "select 1 /* /* 2 */ */",
        "select 'a' /* */\n'b'",
        "select 1; select 2",
        "select 'abc 1",
        "select 1 where é",
        'select u&"1", 2',
    ],
)
def test_unusual_syntax_is_not_lifted(text: str) -> None:
    assert fingerprint(text) == (text, None)
    assert literals_of(text) is None


def test_texts_that_differ_beyond_literal_values_have_different_keys() -> None:
    texts = [
        "select 1",
        "select 1 ",
        "select '1'",
        "select 1.0",
        "select -1",
        "select 5000000000",
        "select t1",
        'select "1"',
    ]
    assert len({fingerprint(text)[0] for text in texts}) == len(texts)


def put_back(key: str, values: list[Literal]) -> str:
    """Return the statement text obtained by replacing the placeholders in `key` with `values`."""
    parts = key.split("\0")
    text = parts[0]
    for part, value in zip(parts[1:], values, strict=True):
        items = value if isinstance(value, list) else [value]
        written = ["'" + item.replace("'", "''") + "'" if isinstance(item, str) else str(item) for item in items]
        text += ",".join(written) + part[1:]
    return text


def tokens_of(text: str) -> list[tuple[str, str]]:
    tokens = tokenize(text)
    if tokens.failure is not None:
        raise tokens.failure
    return [
        (kind, str(parse_numeric(value))) if kind in ("DECIMAL", "INTEGER") else (kind, value)
        for kind, value in zip(tokens.types, tokens.values, strict=True)
    ]


def check_lifting(text: str) -> Parsed | None:
    key, values = fingerprint(text)
    if values is None:
        assert key == text
        return None
    try:
        original = [(kind.replace("DECIMAL", "INTEGER"), value) for kind, value in tokens_of(text)]
    except SqlError:
        return None
    again = [(kind.replace("DECIMAL", "INTEGER"), value) for kind, value in tokens_of(put_back(key, values))]
    assert again == original
    try:
        parsed = parse(text, lift=True)
    except SqlError:
        return None
    if len(parsed) != 1 or parsed[0].lifted is None:
        return None
    [only] = parsed
    assert len(only.lifted or []) == len(values)
    parameters = sorted({node.number for node in parameters_in(only.statement)})
    free = [index + 1 for index in range(len(values)) if index not in only.fixed]
    assert parameters == free
    return only


def parameters_in(node: object) -> list[ast.Parameter]:
    if isinstance(node, ast.Parameter):
        return [node] if node.lifted is not None else []
    if isinstance(node, ast.Node):
        return [found for name in node.__struct_fields__ for found in parameters_in(getattr(node, name))]
    if isinstance(node, list):
        return [found for item in node for found in parameters_in(item)]
    return []


@pytest.mark.long
def test_lifting_is_undone_by_putting_the_literals_back() -> None:
    lifted = sum(check_lifting(text) is not None for text in [*statements(), *mutated(3000, seed=11)])
    assert lifted > 300


LITERALS = st.one_of(
    st.integers(0, 2**70)
    .filter(lambda value: value not in (2**31, 2**63))
    .map(str),  # a minus sign changes the type of these two values
    st.decimals(0, 10**9, places=3).map(str),
    st.text(st.characters(exclude_categories=["Cs"], exclude_characters="\0"), max_size=12).map(
        lambda text: "'" + text.replace("'", "''") + "'"
    ),
)


@pytest.mark.long
@given(st.lists(LITERALS, min_size=1, max_size=5))
def test_any_literal_is_lifted(literals: list[str]) -> None:
    only = check_lifting(f"select {', '.join(literals)} from t where x = {literals[0]}")
    assert only is not None
    assert only.fixed == []


@given(st.text(alphabet="'\"$ae1.5-/*;\\&\n uUx_,()+", max_size=25))
def test_literals_are_extracted_correctly_from_arbitrary_text(text: str) -> None:
    check_lifting("select " + text)


@given(st.lists(st.sampled_from([*"'\"$\\-/*\n e1", "/*", "*/", "--", "''", "$1", "$$"]), max_size=12))
@settings(max_examples=examples(2000))
def test_removing_comments_keeps_the_tokens(pieces: list[str]) -> None:
    def outcome(text: str) -> object:
        try:
            return tokens_of(text)
        except SqlError as error:
            return error.sqlstate

    text = "".join(pieces)
    assert outcome(without_comments(text)) == outcome(without_comments(text, keeps_positions=True)) == outcome(text)


def test_comments_and_the_length_of_a_long_list_are_not_in_the_key() -> None:
    keys = set()
    for length in (8, 9, 100):
        items = ", ".join(map(str, range(length)))
        text = f"/* it's {length} */ select 'x' from t where a in ({items}) and b = 5 and c not IN({items}) -- {length}"
        key, values = fingerprint(text)
        assert values == ["x", [*range(length)], 5, [*range(length)]]
        assert (only := check_lifting(text)) is not None
        assert (only.lifted, only.fixed) == (["string", "i4[]", "i4", "i4[]"], [])
        keys.add(key)
    assert len(keys) == 1


def test_statistics_keep_the_items_of_a_list_with_signs_or_casts() -> None:
    text = f"select a in (-1{', 2' * 7}), b in ({', '.join(['3::int8'] * 8)})"
    assert fingerprint(text) == ("select a in (\0I), b in (\0I::int8)", [[-1, *[2] * 7], [3] * 8])
    shown = "select a in (-$1, $2, $3, $4, $5, $6, $7, $8), b in ($9::int8, $10::int8, $11::int8,"
    assert StatementStatistics().times(1, 1, text).text.startswith(shown)


def test_text_without_literals_keeps_the_tree() -> None:
    [plain] = parse("select a from t where b is null")
    [lifted] = parse("select a from t where b is null", lift=True)
    assert plain.statement == lifted.statement
    assert lifted.lifted == []


@pytest.mark.parametrize(
    ("text", "fixed"),
    [
        ("select a from t where b = 1 order by 1 limit 5", [1]),
        ("select a, count(*) from t where b = 5 group by 1", [1]),
        ("select a + 1 from t group by a + 1", [0, 1]),
        ("select distinct a + 1 from t order by a + 1", [0, 1]),
        ("select date '2020-01-01', interval '1' day, '5'::int, cast(1 as numeric(5, 2))", [0, 1, 4, 5]),
        ("select extract('year' from a), substring(t from 1 for 2)", [0]),
        ("select a from t where b in (1, 2) and c like 'x%'", []),
        ("insert into t values (1, 'a', -5), (2, 'b', 1.5) on conflict (a) do update set b = 'c'", []),
        ("update t set a = a + -5 where b = 'x' returning a + 1", []),
        ("delete from t where a between 1 and 2", []),
        ("set x = 5", [0]),
        ("create table t (a varchar(5) default 'x')", [0, 1]),
        ("copy t to '/x'", [0]),
    ],
)
def test_fixed_literals(text: str, fixed: list[int]) -> None:
    [parsed] = parse(text, lift=True)
    assert parsed.fixed == fixed


def test_lifted_parameters_record_their_literal_kind() -> None:
    [parsed] = parse("select 1, 3000000000, 1.5, 'x'", lift=True)
    statement = parsed.statement
    assert isinstance(statement, ast.Select)
    kinds = [target.expression.lifted for target in statement.targets if isinstance(target.expression, ast.Parameter)]
    assert kinds == ["i4", "i8", "numeric", "string"] == parsed.lifted


PGBENCH = [
    "SELECT abalance FROM pgbench_accounts WHERE aid = 1234567;",
    "UPDATE pgbench_accounts SET abalance = abalance + -1234 WHERE aid = 123456;",
    "UPDATE pgbench_tellers SET tbalance = tbalance + 1234 WHERE tid = 77;",
    "UPDATE pgbench_branches SET bbalance = bbalance + 1234 WHERE bid = 7;",
]


@pytest.mark.long
def test_fingerprinting_and_parsing_are_fast() -> None:
    def best_us(work: object) -> float:
        assert callable(work)
        return min(timeit.repeat(work, timer=time.thread_time, number=500, repeat=9)) / 500 * 1e6

    # The unit is the time that Python takes to iterate over a statement's characters, so machine load cancels out.
    unit = best_us(lambda: [ord(character) for character in PGBENCH[0]])
    mean = sum(best_us(lambda text=text: fingerprint(text)) for text in PGBENCH) / len(PGBENCH)
    assert mean < 8 * unit, f"{mean:.1f} µs, of {unit:.1f}"
    point = best_us(lambda: parse(PGBENCH[0]))
    assert point < 100 * unit, f"{point:.0f} µs, of {unit:.1f}"


def test_string_directly_after_a_keyword_is_lifted() -> None:
    assert fingerprint("select case when a then'x' else'y' end")[1] == ["x", "y"]
    assert fingerprint("select case when a then e'x' end")[1] is None
