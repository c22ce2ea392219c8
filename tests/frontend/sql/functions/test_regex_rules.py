"""Regular expressions choose the same match and the same groups as in PostgreSQL.

Method: enumerate the patterns of a few shapes, and match each against all texts of up to four letters. Both sides
replace every match by a list of its groups, and return the groups of the first, which tells NULL from an empty string.
`make test` runs an evenly spaced part of each shape.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import product
from typing import Any

import psycopg
import pytest

from frontend.sql.functions.text.pattern_matching import regexp_match, regexp_replace_flags
from tests.frontend.sql.functions.comparison import check, connect
from tests.oracle import Oracle
from tests.tiers import FUZZ


def _all(*choices: Sequence[str]) -> list[str]:
    return ["".join(each) for each in product(*choices)]


TEXTS = [*[text for length in range(5) for text in _all(*["ab"] * length)], "a ab", "ab ab b", "aéab", "aabaabab"]
QUANTIFIERS = ["", "*", "+", "?", "*?", "+?", "??", "{2}", "{0,2}", "{1,2}?", "{1,1}", "{1,1}?", "{0}"]
BODIES = ["a", "ab", "a*", ".+", "a*?", ".+?", "a|b", "a|ab", "|a", "(a)|b", "a?b?"]
GROUPS = _all("(", BODIES, ")", QUANTIFIERS)
PLAIN = ["", "a", "a*", ".*?", "b?", "(?:a|ab)", "(?:ab)*", "(?:ab)??"]
CONSTRAINTS = ["^", "$", r"\y", r"\Y", r"\m", r"\M", "(?=a)", "(?!(b))", "(?<!a)"]
SHAPES = {
    "two groups": _all(GROUPS, GROUPS),
    "group between plain parts": _all(PLAIN, GROUPS, PLAIN),
    "plain parts before a group": _all(PLAIN, PLAIN, PLAIN, ["(.*)", "(b*?)$"]),
    "nested groups": _all("(", GROUPS, ["", "b", "|b"], ")", QUANTIFIERS, ["", "(.*)$", "b*"]),
    "constraints": [
        *_all(CONSTRAINTS, GROUPS, ["", "(b*)"]),
        *_all(GROUPS, CONSTRAINTS, ["", "(.*)"]),
        *_all("(", ["", "a|", "a*"], CONSTRAINTS, ")", QUANTIFIERS, ["", "(.*)"]),
    ],
    "back references": _all(GROUPS, ["", "b*"], [r"\1", r"(\1)", r"(\1|b)"], QUANTIFIERS),
}
REPLACEMENT = r"<\&:\1,\2,\3>"


@pytest.fixture(scope="module")
def connection(oracle: Oracle) -> Iterator[psycopg.Connection[Any]]:
    with connect(oracle.dsn) as opened:
        yield opened


@pytest.mark.fuzz
@pytest.mark.long
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("shape", SHAPES)
def test_small_patterns(connection: psycopg.Connection[Any], shape: str) -> None:
    query = "SELECT t, regexp_match(t, $1), regexp_replace(t, $1, $2, 'g') FROM unnest($3::text[]) t"
    wrong = {}
    for pattern in SHAPES[shape][:: 1 if FUZZ else 41]:
        for text, *expected in connection.execute(query, (pattern, REPLACEMENT, TEXTS)).fetchall():
            found = [regexp_match(text, pattern), regexp_replace_flags(text, pattern, REPLACEMENT, "g")]
            if found != expected:
                wrong[pattern] = f"{pattern} on {text!r}: {found} instead of {expected}"
                break
    assert not wrong, "\n".join([f"{len(wrong)} patterns differ", *[*wrong.values()][:: len(wrong) // 20 + 1]])


SAMPLES = [
    ("Mrs Smith", r"^(Mr|Mrs)\s*(.*)$"), ("12.5%", r"(?<!\d)(\d+|\d+\.\d+)"), ("ab", r"(\w+)+"), ("b", "(a*)*?"),
    ("abc01234xyz", r"(?:(.*?)(\d+)(.*)){1,1}"), ("weeknights", "(week|wee)(night|knights)"),
    ("The the end", r"(?i)(\w+)\s+\1"), ("a\nb", r"(?n)a\Db"), ("a\nb", r"(?n)a\Wb"), ("b", r"(a)?b\1*"),
    ("abb", "((a)*b){2}"), ("aab", "((a){1,1}?){2}b*"),
    ("ab" * 20_000, "^(a|ab|b)*(b?)$"), ("a" * 20_000, "(a+)+(a*?)$"),
]  # fmt: skip


@pytest.mark.parametrize(("text", "pattern"), SAMPLES, ids=[pattern for _, pattern in SAMPLES])
def test_samples(connection: psycopg.Connection[Any], text: str, pattern: str) -> None:
    check(connection, "textregexeq(text,text)", text, pattern)
    check(connection, "regexp_match(text,text)", text, pattern)
    check(connection, "regexp_replace(text,text,text)", text, pattern, "N")


def test_substring_similar(connection: psycopg.Connection[Any]) -> None:
    parts = ["%", "a*", "(ab|a)", "(a|ab)", "_"]
    for pattern in _all(parts, ['#"'], parts, ['#"%']):
        check(connection, "substring(text,text,text)", "abab", pattern, "#")
