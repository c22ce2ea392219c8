"""String, pattern matching and bytea functions return PostgreSQL's results, SQLSTATEs and messages.

Method: tables of (signature, arguments) run in Boreal and in PostgreSQL. Hypothesis generates cases for LIKE and for
the substring that a regular expression matches.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import psycopg
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from frontend.types.regular_expressions import compile_expression
from tests.frontend.sql.functions.comparison import Argument, check, connect, ours, theirs
from tests.oracle import Oracle
from tests.tiers import examples


@pytest.fixture(scope="module")
def connection(oracle: Oracle) -> Iterator[psycopg.Connection[Any]]:
    with connect(oracle.dsn) as opened:
        yield opened


STRINGS: list[tuple[str, list[tuple[Argument, ...]]]] = [
    ("textcat(text,text)", [("a", "b"), ("a", None)]),
    ("anytextcat(anynonarray,text)", [(("int4", "5"), "x"), (("bool", "t"), "x"), (("bpchar", "a  "), "x")]),
    ("textanycat(text,anynonarray)", [("x", ("float8", "1.50")), ("x", ("bool", "f")), ("x", ("numeric", "1.50"))]),
    (
        "concat(any)",
        [(("text", "a"), ("int4", "1"), ("text", None), ("bool", "t"), ("bpchar", "x ")), (("text", None),)],
    ),
    (
        "concat_ws(text,any)",
        [(",", ("text", "a"), ("text", None), ("int4", "3")), (None, ("text", "a")), (",", ("text", None))],
    ),
    ("length(text)", [("",), ("äö𝄞",)]),
    ("length(bpchar)", [("ab  ",)]),
    ("octet_length(text)", [("äö𝄞",)]),
    ("octet_length(bpchar)", [("ab  ",)]),
    ("bit_length(text)", [("ä",)]),
    ("lower(text)", [("ÄBC",), ("ABC",)]),
    ("upper(text)", [("äbcß",)]),
    ("initcap(text)", [("foo bÄr äx 1st o'neil",), ("HELLO_wORLD x2Y",)]),
    (
        "substring(text,int4,int4)",
        [
            ("hello", "2", "3"),
            ("hello", "-1", "4"),
            ("hello", "0", "1"),
            ("hello", "2", "-1"),
            ("hello", "-5", "2"),
            ("hello", "3", "2147483647"),
            ("hello", "9", "2"),
        ],
    ),
    ("substring(text,int4)", [("hello", "2"), ("hello", "-1"), ("hello", "9")]),
    ("left(text,int4)", [("hello", "2"), ("hello", "-2"), ("hello", "0"), ("hello", "-9"), ("hello", "9")]),
    ("right(text,int4)", [("hello", "2"), ("hello", "-2"), ("hello", "0"), ("hello", "-9"), ("hello", "9")]),
    (
        "overlay(text,text,int4,int4)",
        [
            ("abcdef", "XY", "2", "3"),
            ("abcdef", "XY", "0", "3"),
            ("abcdef", "X", "9", "1"),
            ("abcdef", "XY", "3", "-1"),
            ("abcdef", "X", "2", "2147483647"),
        ],
    ),
    ("overlay(text,text,int4)", [("abcdef", "XY", "2"), ("abcdef", "XYZ", "5")]),
    ("strpos(text,text)", [("hello", "l"), ("hello", ""), ("hello", "z"), ("", "")]),
    ("starts_with(text,text)", [("hello", "he"), ("hello", "")]),
    (
        "split_part(text,text,int4)",
        [
            ("a,b,c", ",", "2"),
            ("a,b,c", ",", "-1"),
            ("a,b,c", ",", "4"),
            ("a,b,c", ",", "-4"),
            ("a,b,c", ",", "0"),
            ("abc", "", "1"),
            ("abc", "", "-1"),
            ("abc", "", "2"),
            ("", ",", "1"),
        ],
    ),
    ("btrim(text,text)", [("xxaxyx", "x"), ("abc", ""), ("yxa", "xy")]),
    ("ltrim(text,text)", [("xxax", "x")]),
    ("rtrim(text,text)", [("xxax", "x")]),
    ("btrim(text)", [("  a\t ",)]),
    (
        "lpad(text,int4,text)",
        [("hi", "5", "xy"), ("hello", "3", "x"), ("hi", "5", ""), ("hi", "-1", "x"), ("hi", "2147483647", "x")],
    ),
    ("rpad(text,int4,text)", [("hi", "5", "xy"), ("hello", "3", "x"), ("hi", "5", ""), ("hi", "0", "x")]),
    ("lpad(text,int4)", [("hi", "5")]),
    ("rpad(text,int4)", [("hi", "5")]),
    ("repeat(text,int4)", [("ab", "3"), ("ab", "-1"), ("", "5"), ("abc", "1000000000")]),
    ("reverse(text)", [("äbc",)]),
    ("replace(text,text,text)", [("aXbX", "X", "yy"), ("abc", "", "z"), ("aaa", "aa", "b")]),
    ("translate(text,text,text)", [("12345", "143", "ax"), ("aab", "aa", "xy"), ("abc", "", "x")]),
    ("ascii(text)", [("x",), ("",), ("€",)]),
    ("chr(int4)", [("65",), ("0",), ("8364",), ("-1",), ("1114112",), ("1114111",), ("55296",)]),
    ("to_hex(int4)", [("255",), ("-1",)]),
    ("to_hex(int8)", [("-1",), ("4294967296",)]),
    ("string_to_array(text,text)", [("a,b,c", ","), ("abc", None), ("abc", ""), ("", ","), (None, ",")]),
    ("string_to_array(text,text,text)", [("a,b,NULL", ",", "NULL"), ("abc", None, "b"), ("", ",", "")]),
    ("string_to_table(text,text)", [("a,b,c", ","), ("ab", None), ("", ","), (None, ",")]),
    (
        "quote_ident(text)",
        [("foo",), ("Foo",), ("select",), ("a b",), ('a"b',), ("abort",), ("between",), ("",), ("9a",), ("a$",)],
    ),
    ("quote_literal(text)", [("it's",), ("back\\slash",)]),
    ("quote_literal(anyelement)", [(("int4", "5"),), (("bool", "t"),)]),
    ("quote_nullable(text)", [(None,), ("a",)]),
    (
        "parse_ident(text,bool)",
        [
            ('Foo."Bar""x".baz', "t"),
            (" a . b ", "t"),
            ("a.b()", "t"),
            ("a.b()", "f"),
            ("", "t"),
            ("a..b", "t"),
            (".a", "t"),
            ("a.", "t"),
            ('"a', "t"),
            ('"".a', "t"),
            ("1a", "t"),
            ("ä$1", "t"),
        ],
    ),
    ("format(text)", [("plain %%",), ("%s",), ("%",), (None,)]),
    (
        "format(text,any)",
        [
            ("Hello %s, %1$s %s", ("text", "World"), ("int4", "2")),
            ("%I.%L", ("text", "Sel ect"), ("text", "it's")),
            ("%L", ("text", None)),
            ("%I", ("text", None)),
            ("%s|", ("text", None)),
            ("|%10s|%-10s|", ("text", "a"), ("text", "b")),
            ("|%*s|", ("int4", "10"), ("text", "foo")),
            ("|%*s|", ("int4", "-10"), ("text", "foo")),
            ("|%2$*1$s|", ("int4", "5"), ("text", "x")),
            ("|%-*s|", ("int4", "10"), ("text", "foo")),
            ("|%2$-*1$s|", ("int4", "5"), ("text", "x")),
            ("%s %s", ("text", "x")),
            ("%0$s", ("text", "x")),
            ("%x", ("text", "x")),
            ("%1$", ("text", "x")),
            ("%2$s %s", ("text", "a"), ("text", "b")),
            ("%10", ("text", "x")),
            ("%s", ("bool", "t")),
        ],
    ),
    ("normalize(text,text)", [("a\u0308", "NFC"), ("ä", "nfd"), ("x", "abc")]),
    ("is_normalized(text,text)", [("ä", "NFC"), ("ä", "NFD")]),
    (
        "unistr(text)",
        [
            ("d\\0061t\\+000061",),
            ("\\u0061\\U00000062\\\\",),
            ("\\d83d\\de00",),
            ("\\d83dx",),
            ("\\de00",),
            ("\\xyz",),
            ("\\0000",),
            ("a\\",),
        ],
    ),
    (
        "like_escape(text,text)",
        [("a#%b", "#"), ("a\\b", "#"), ("a##b", "#"), ("a\\b", ""), ("a", "xy"), ("a\\%", "\\"), ("#\\", "#")],
    ),
    ("similar_to_escape(text)", [("a%_b[c%](d|e)",), ("a\\%b.c^$",)]),
    ("similar_to_escape(text,text)", [('a#"b#"c', "#"), ('a#"b#"c#"', "#"), ("ab", ""), ("ab", "xx"), ("a#%", "#")]),
    (
        "substring(text,text,text)",
        [
            ("foobar", '%#"o_b#"%', "#"),
            ("xaab", '%#"[ab]+#"%', "#"),
            ("foobar", '#"o_b#"%', "#"),
            ("abc", "a%", "#"),
            ("abc", 'a#"%#"c', "#"),
        ],
    ),
]

BINARY: list[tuple[str, list[tuple[Argument, ...]]]] = [
    ("byteacat(bytea,bytea)", [("\\x01", "\\x02")]),
    ("length(bytea)", [("\\x0102",)]),
    ("bit_length(bytea)", [("\\x0102",)]),
    ("substring(bytea,int4,int4)", [("\\x01020304", "2", "2"), ("\\x0102", "1", "-1"), ("\\x010203", "-1", "3")]),
    ("substring(bytea,int4)", [("\\x01020304", "3")]),
    ("overlay(bytea,bytea,int4,int4)", [("\\x01020304", "\\xff", "2", "2"), ("\\x01", "\\x02", "0", "1")]),
    ("position(bytea,bytea)", [("\\x010203", "\\x02"), ("\\x01", "\\x"), ("\\x01", "\\x05")]),
    ("btrim(bytea,bytea)", [("\\x010203", "\\x0301"), ("\\x01", "\\x")]),
    ("ltrim(bytea,bytea)", [("\\x010103", "\\x01")]),
    ("rtrim(bytea,bytea)", [("\\x010103", "\\x03")]),
    ("get_byte(bytea,int4)", [("\\x0102", "1"), ("\\x0102", "2"), ("\\x", "0"), ("\\x01", "-1")]),
    ("set_byte(bytea,int4,int4)", [("\\x0102", "1", "300"), ("\\x0102", "2", "1")]),
    ("get_bit(bytea,int8)", [("\\x0180", "15"), ("\\x01", "0"), ("\\x01", "8")]),
    ("set_bit(bytea,int8,int4)", [("\\x00", "3", "1"), ("\\xff", "3", "0"), ("\\x00", "3", "2"), ("\\x00", "9", "1")]),
    ("bit_count(bytea)", [("\\xff01",)]),
    ("md5(text)", [("abc",), ("ä",)]),
    ("md5(bytea)", [("\\x00",)]),
    ("sha224(bytea)", [("\\x00",)]),
    ("sha256(bytea)", [("\\x00",)]),
    ("sha384(bytea)", [("\\x00",)]),
    ("sha512(bytea)", [("\\x00",)]),
    (
        "encode(bytea,text)",
        [
            ("\\x" + "00ff5c41" * 30, "base64"), ("\\x00ff5c41", "hex"), ("\\x00ff5c417f80", "ESCAPE"),
            ("\\x", "base64"), ("\\x00", "foo"),
        ],
    ),
    (
        "decode(text,text)",
        [
            ("YWJj", "base64"), ("YW Jj\nZA==", "base64"), ("YWJ", "base64"), ("Y*==", "base64"), ("Y=Jj", "base64"),
            ("=aaa", "base64"), ("a===", "base64"), ("0 1", "hex"), ("01 ff", "hex"), ("0g", "hex"), ("012", "hex"),
            ("a\\001\\\\", "escape"), ("\\x", "escape"), ("a\\9", "escape"), ("x", "foo"),
        ],
    ),
    ("convert_from(bytea,name)", [("\\xe4", "latin1"), ("\\xc3a4", "UTF8"), ("\\xe4", "utf8"), ("\\xe4", "nope")]),
    ("convert_to(text,name)", [("ä", "LATIN1"), ("€", "latin1"), ("ä", "utf-8"), ("ä", "nope")]),
    ("length(bytea,name)", [("\\xc3a4", "UTF8")]),
    ("like(bytea,bytea)", [("\\x414243", "\\x4125"), ("\\xff0a", "\\x5f5f")]),
]  # fmt: skip


@pytest.mark.parametrize(
    ("signature", "cases"), STRINGS + BINARY, ids=lambda value: value if isinstance(value, str) else ""
)
def test_strings(connection: psycopg.Connection[Any], signature: str, cases: list[tuple[Argument, ...]]) -> None:
    for arguments in cases:
        check(connection, signature, *arguments)


def test_array_to_string(connection: psycopg.Connection[Any]) -> None:
    for row in connection.execute(
        "select array_to_string(array[1,null,3], ','), array_to_string(array[1,null,3], ',', '*'),"
        " array_to_string(array[[true,false],[null,true]], '|', '')"
    ):
        assert row == ("1,3", "1,*,3", "t|f||t")
    assert ours("array_to_string(anyarray,text)", (("_int4", "{1,NULL,3}"), ",")) == "1,3"
    assert ours("array_to_string(anyarray,text,text)", (("_int4", "{1,NULL,3}"), ",", "*")) == "1,*,3"
    assert ours("array_to_string(anyarray,text,text)", (("_bool", "{{t,f},{NULL,t}}"), "|", "")) == "t|f||t"


LIKE_PATTERNS = [
    "abc",
    "a%",
    "%c",
    "%b%",
    "a_c",
    "_",
    "%",
    "",
    "a%c",
    "a%b%c",
    "%a_",
    "_%_",
    "\\%a",
    "a\\",
    "x\\",
    "%\\",
    "%\\_",
    "__",
    "a%%c",
    "%_b",
    "A%",
    "ab\\c",
]
LIKE_TEXTS = ["abc", "", "a", "aXbXc", "%a", "ac", "aab", "a\nc", "ABC", "äb", "a\\"]


def test_like(connection: psycopg.Connection[Any]) -> None:
    for pattern in LIKE_PATTERNS:
        for text in LIKE_TEXTS:
            for signature in ("like(text,text)", "notlike(text,text)", "texticlike(text,text)"):
                check(connection, signature, text, pattern)


@pytest.mark.long
@settings(max_examples=examples(400), deadline=None, suppress_health_check=list(HealthCheck))
@given(text=st.text("abA%_\\\n", max_size=8), pattern=st.text("abA%_\\", max_size=7))
def test_like_random(connection: psycopg.Connection[Any], text: str, pattern: str) -> None:
    for signature in ("like(text,text)", "texticlike(text,text)"):
        expected = theirs(connection, signature, (text, pattern))
        found = ours(signature, (text, pattern))
        if isinstance(expected, tuple) or isinstance(found, tuple):
            continue  # Whether an invalid pattern is detected depends on the search order.
        assert found == expected, (text, pattern)


REGULAR_EXPRESSIONS: list[tuple[str, str]] = [
    ("foobar", "foo|foobar"), ("foobar", "o(b.)"), ("abcabc", "(abc)\\1"), ("XY1234Z", "Y*([0-9]{1,3})"),
    ("XY1234Z", "Y*?([0-9]{1,3})"), ("abc01234xyz", "(.*)(\\d+)(.*)"), ("abc01234xyz", "(.*?)(\\d+)(.*)"),
    ("abc01234xyz", "(?:(.*?)(\\d+)(.*)){1,1}"), ("hello world", "\\mw\\w*"), ("hello world", "o\\M"),
    ("hello", "\\yhel"), ("hello", "e\\Yl"), ("a\nb", "a.b"), ("a\nb", "(?n)a.b"), ("a\nb", "(?n)^b$"), ("a\nb", "^b"),
    ("a\n", "a$"), ("ABC", "(?i)abc"), ("a b", "(?x)a\\ b # comment"), ("a.b", "(?q)a.b"), ("a.b", "***=a.b"),
    ("axb", "***=a.b"), ("x", "***:x"), ("a1_", "[[:alpha:]][[:digit:]]\\w"), ("]", "[]]"), ("a-b", "[a\\-]+"),
    ("a^", "[a^]+"), ("b", "[^a]"), ("é", "\\w"), ("é", "[[:alpha:]]"), ("é", "[^a]"), ("é", "."), ("tab\t", "\\t"),
    ("a{", "a{"), ("aaa", "a{2}"), ("aaa", "a{2,}"), ("aaa", "a{1,2}?"), ("aaa", "a{256}"), ("aaa", "a{2,1}"),
    ("a", "("), ("a", ")"), ("a", "["), ("a", "*a"), ("a", "a**"), ("a", "a{1"), ("a", "\\"), ("a", "[b-a]"),
    ("a", "[[:foo:]]"), ("a", "(?z)a"), ("a", "\\2"), ("a", "a|*b"), ("a", "^*"), ("ab", "(?=a)ab"), ("ab", "(?!b)ab"),
    ("ab", "(?<=a)b"), ("ab", "(?<!a)b"), ("a", "[[.hyphen.]]|a"), ("-", "[[.hyphen.]]"), ("a", "[[=a=]]"),
    ("foo.bar", "foo\\.bar"), ("\u20ac", "\\u20AC"), ("A", "\\x41"), ("a b", "\\s"), ("a b", "[\\s]b"), ("1", "\\D"),
    ("a", "[^\\d]"), ("x", "[\\w]+"), ("abab", "(ab)*"), ("aab", "a*?b"), ("ab", "a||b"), ("", "^$"),
    ("abc", "a(?:b|bc)"), ("abcd", "(a|ab)(c|bcd)"), ("ab", "()"), ("word", "[[:<:]]word[[:>:]]"), ("a\\b", "a\\\\b"),
    ("x", "\\Ax\\Z"), ("aXb", "a(?i)b"), ("ab", "a(?#c)b"), ("foo123bar", "\\d+?"), ("<a><b>", "<.*>"),
    ("<a><b>", "<.*?>"), ("12-34", "(\\d+)-(\\d+)"), ("John Smith", "^(\\w+)\\s(\\w+)$"),
    ("a@b.co", "^[A-Za-z0-9._%-]+@[A-Za-z0-9.-]+[.][A-Za-z]+$"), ("a,b;c", "[,;]"),
    ("2024-01-05", "^\\d{4}-\\d{2}-\\d{2}$"), ("é", "É"), ("ab", "A|b"), ("a", "\\w{2}|a"), ("aaa", "(?:a|aa)+"),
]  # fmt: skip


@pytest.mark.parametrize(("text", "pattern"), REGULAR_EXPRESSIONS)
def test_regular_expressions(connection: psycopg.Connection[Any], text: str, pattern: str) -> None:
    check(connection, "textregexeq(text,text)", text, pattern)
    check(connection, "texticregexeq(text,text)", text, pattern)
    check(connection, "regexp_match(text,text)", text, pattern)
    check(connection, "substring(text,text)", text, pattern)
    check(connection, "regexp_replace(text,text,text,text)", text, pattern, "<\\&>", "g")


FUNCTIONS: list[tuple[str, list[tuple[Argument, ...]]]] = [
    (
        "regexp_replace(text,text,text)",
        [("foobarbaz", "b..", "X"), ("abc", "(b)", "[\\1\\\\\\&\\2\\x]"), ("abc", "z", "X")],
    ),
    (
        "regexp_replace(text,text,text,text)",
        [
            ("foobarbaz", "b..", "X", "g"), ("foobarbaz", "B(..)", "X\\1Y", "gi"), ("aaa", "", "-", "g"),
            ("abc", "b", "x", "z"), ("abc", "b", "x", "1"),
        ],
    ),
    (
        "regexp_replace(text,text,text,int4,int4,text)",
        [
            ("A PostgreSQL function", "a|e|i|o|u", "X", "1", "3", "i"), ("aaa", "a", "b", "2", "0", ""),
            ("aaa", "a", "b", "0", "0", ""), ("aaa", "a", "b", "1", "-1", ""),
        ],
    ),
    ("regexp_replace(text,text,text,int4)", [("aaa", "a", "b", "2")]),
    ("regexp_match(text,text,text)", [("ABC", "b", "i"), ("ABC", "b", "g"), ("abc", "(x)|b", "")]),
    (
        "regexp_matches(text,text,text)",
        [("foobarbequebaz", "(b[^b]+)(b[^b]+)", "g"), ("abc", "", "g"), ("abc", "z", "g"), ("abab", "a", "")],
    ),
    ("regexp_matches(text,text)", [("abab", "b")]),
    (
        "regexp_split_to_array(text,text)",
        [("hello world", "\\s+"), ("hello", ""), ("a,b,,c", ","), (",a,", ","), ("", ","), ("abc", "x*")],
    ),
    ("regexp_split_to_array(text,text,text)", [("aXbxc", "x", "i"), ("a", "b", "g")]),
    ("regexp_split_to_table(text,text)", [("the quick", "\\s*"), ("ab", "")]),
    ("regexp_count(text,text)", [("123123", "\\d"), ("abc", "")]),
    ("regexp_count(text,text,int4)", [("123123", "3", "4"), ("a", "a", "0"), ("aaa", "^a", "2")]),
    ("regexp_count(text,text,int4,text)", [("abcABC", "b", "1", "i"), ("abc", "b", "1", "g")]),
    ("regexp_instr(text,text)", [("foobar", "o"), ("foobar", "z")]),
    ("regexp_instr(text,text,int4,int4)", [("foobarobo", "o", "1", "3"), ("a", "a", "1", "0")]),
    ("regexp_instr(text,text,int4,int4,int4)", [("foobar", "ob", "1", "1", "1"), ("a", "a", "1", "1", "2")]),
    (
        "regexp_instr(text,text,int4,int4,int4,text,int4)",
        [
            ("foobar", "(o)(b)", "1", "1", "0", "i", "2"), ("a", "(a)", "1", "1", "0", "", "2"),
            ("a", "a", "1", "1", "0", "", "-1"), ("b", "(a)|b", "1", "1", "0", "", "1"),
        ],
    ),
    ("regexp_substr(text,text)", [("foobar", "o."), ("a", "b")]),
    ("regexp_substr(text,text)", [("\nab", "[^a]*.(ab)*"), ("abc", "a?(b|abc)"), ("abc", "a?((abc)?)")]),
    (
        "regexp_substr(text,text,int4,int4,text,int4)",
        [("foobarobo", "o(.)", "1", "2", "i", "1"), ("a", "a", "1", "1", "", "1"), ("a", "a", "1", "1", "g", "0")],
    ),
    ("regexp_like(text,text,text)", [("ABC", "b", "i"), ("a", "a", "g"), ("a", "a", "!")]),
]  # fmt: skip


@pytest.mark.parametrize(("signature", "cases"), FUNCTIONS, ids=lambda value: value if isinstance(value, str) else "")
def test_regular_expression_functions(
    connection: psycopg.Connection[Any], signature: str, cases: list[tuple[Argument, ...]]
) -> None:
    for arguments in cases:
        check(connection, signature, *arguments)


_ATOM = st.sampled_from(["a", "b", "ab", ".", "[ab]", "[^a]", "(a)", "(ab)", "\\w"])
_QUANTIFIER = st.sampled_from(["", "", "", "*", "+", "?", "{2}", "{1,2}"])
_BRANCH = st.lists(st.tuples(_ATOM, _QUANTIFIER).map("".join), min_size=1, max_size=3).map("".join)


@pytest.mark.long
@settings(max_examples=examples(400), deadline=None, suppress_health_check=list(HealthCheck))
@given(text=st.text("abc\n", max_size=7), branches=st.lists(_BRANCH, min_size=1, max_size=2))
def test_regular_expressions_random(connection: psycopg.Connection[Any], text: str, branches: list[str]) -> None:
    """Greedy patterns match the same substring as in PostgreSQL, or fail to match in both."""
    check(connection, "regexp_substr(text,text)", text, "|".join(branches))


# Catastrophic backtracking: PostgreSQL evaluates each of these immediately, while a backtracking matcher needs anywhere
# from seconds to many years.
HOSTILE: list[tuple[str, str]] = [
    ("a" * 200, "a*a*a*a*a*b"), ("a" * 40 + "b", "^(a|aa)+$"), ("a" * 5000, "^(a*)*b$"), ("a" * 60, "(a+)+b|a{59}b"),
    ("word " * 20, "^(\\w+\\s?)*!$"), (" " * 20000 + "x", "\\s+$"), ("all is well; " * 1500, ".*error.*"),
    ("é" * 300 + "ab", "(?i)(?:é|éé)*?(A+)b"), ("x" * 300, "(x+x+)+y|(x?){100}x{100}"),
]  # fmt: skip


@pytest.mark.parametrize(("text", "pattern"), HOSTILE, ids=[pattern for _, pattern in HOSTILE])
def test_hostile_regular_expressions(connection: psycopg.Connection[Any], text: str, pattern: str) -> None:
    """Matching finishes within the test timeout (a minute or more) and gives PostgreSQL's result."""
    check(connection, "textregexeq(text,text)", text, pattern)
    check(connection, "regexp_match(text,text)", text, pattern)
    check(connection, "regexp_replace(text,text,text,text)", text, pattern, "-", "g")


@pytest.mark.long
@settings(max_examples=examples(300), deadline=None)
@given(text=st.text("abc\né𝄞", max_size=7), branches=st.lists(_BRANCH, min_size=1, max_size=2))
def test_both_engines_agree(text: str, branches: list[str]) -> None:
    """`re`, used for short strings, finds the same matches as RE2, used for long ones."""
    expression = compile_expression("|".join(branches))
    backtracking = [(found.span(0), found.groups()) for found in expression.find_all(text)]
    linear = [(found.span(0), found.groups()) for found in expression.find_linear(text, 0)]
    assert linear == backtracking
