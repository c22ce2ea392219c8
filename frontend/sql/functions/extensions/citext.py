"""The citext extension (PostgreSQL manual, F.9): text that compares case-insensitively.

A value keeps the case in which it was written. Row and key encoding, sorting and hashing recognize the type by its OID
(`storage/catalog/type_oids.py`); this module has its operators and functions. Pattern matching ignores case in the same
way as `~~*` and `~*`.
"""

from __future__ import annotations

import operator
import re
from collections.abc import Iterable
from functools import partial

from frontend.builtin.registry import SCALARS, aggregate, scalar, set_returning
from frontend.sql.functions import conversions
from frontend.sql.functions.aggregation.aggregates import KeyedExtreme
from frontend.sql.functions.comparison_operators import three_way
from frontend.sql.functions.hashing import hash_text, hash_text_extended
from frontend.sql.functions.text import pattern_matching, strings
from frontend.types.character_types import ASCII, CharacterType
from frontend.types.network import full_text
from frontend.types.regular_expressions import DEFAULT_FLAGS, Flags
from storage.encoding.ascii_case import lower_ascii

_NAMES = {"lower_ascii": lower_ascii}

_ORDERS = (("lt", "<"), ("le", "<="), ("gt", ">"), ("ge", ">="))

for _name, _symbol in (
    ("eq", "=="),
    ("ne", "!="),
    *_ORDERS,
    *((f"pattern_{name}", symbol) for name, symbol in _ORDERS),
):
    _inline = f"(lower_ascii({{0}}) {_symbol} lower_ascii({{1}}))"
    _compare = getattr(operator, _name[-2:])
    scalar(f"citext.citext_{_name}(citext,citext)", inline=_inline, names=_NAMES)(
        lambda left, right, compare=_compare: compare(lower_ascii(left), lower_ascii(right))
    )

for _name in ("texticregexeq", "texticregexne", "texticlike", "texticnlike"):
    for _right in ("citext", "text"):
        SCALARS[f"citext.{_name}(citext,{_right})"] = SCALARS[f"{_name}(text,text)"]

aggregate("citext.min(citext)")(partial(KeyedExtreme, lower_ascii, operator.lt))
aggregate("citext.max(citext)")(partial(KeyedExtreme, lower_ascii, operator.gt))


@scalar("citext.citext_cmp(citext,citext)", "citext.citext_pattern_cmp(citext,citext)")
def citext_cmp(left: str, right: str) -> int:
    return three_way(lower_ascii(left), lower_ascii(right))


@scalar("citext.citext_hash(citext)")
def citext_hash(text: str) -> int:
    return hash_text(lower_ascii(text))


@scalar("citext.citext_hash_extended(citext,int8)")
def citext_hash_extended(text: str, seed: int) -> int:
    return hash_text_extended(lower_ascii(text), seed)


@scalar("citext.citext_smaller(citext,citext)")
def citext_smaller(left: str, right: str) -> str:
    return left if lower_ascii(left) < lower_ascii(right) else right


@scalar("citext.citext_larger(citext,citext)")
def citext_larger(left: str, right: str) -> str:
    return left if lower_ascii(left) > lower_ascii(right) else right


# ── text functions that ignore case unless their flags include `c` ──────────────────────────────────────────────────


def _flags(flags: str) -> str:
    return flags if "c" in flags else flags + "i"


@scalar("citext.regexp_match(citext,citext)", "citext.regexp_match(citext,citext,text)")
def regexp_match(text: str, pattern: str, flags: str = "", *, base: Flags = DEFAULT_FLAGS) -> list[str | None] | None:
    return pattern_matching.regexp_match(text, pattern, _flags(flags), base=base)


@set_returning("citext.regexp_matches(citext,citext)", "citext.regexp_matches(citext,citext,text)")
def regexp_matches(
    text: str, pattern: str, flags: str = "", *, base: Flags = DEFAULT_FLAGS
) -> Iterable[list[str | None]]:
    return pattern_matching.regexp_matches(text, pattern, _flags(flags), base=base)


@scalar("citext.regexp_replace(citext,citext,text)", "citext.regexp_replace(citext,citext,text,text)")
def regexp_replace(text: str, pattern: str, replacement: str, flags: str = "", *, base: Flags = DEFAULT_FLAGS) -> str:
    return pattern_matching.regexp_replace_flags(text, pattern, replacement, _flags(flags), base=base)


@scalar("citext.regexp_split_to_array(citext,citext)", "citext.regexp_split_to_array(citext,citext,text)")
def regexp_split_to_array(text: str, pattern: str, flags: str = "", *, base: Flags = DEFAULT_FLAGS) -> list[str]:
    return pattern_matching.regexp_split_to_array(text, pattern, _flags(flags), base=base)


@set_returning("citext.regexp_split_to_table(citext,citext)", "citext.regexp_split_to_table(citext,citext,text)")
def regexp_split_to_table(text: str, pattern: str, flags: str = "", *, base: Flags = DEFAULT_FLAGS) -> Iterable[str]:
    return pattern_matching.regexp_split_to_table(text, pattern, _flags(flags), base=base)


def _literally(text: str) -> str:
    """Escape `text` so that it matches literally in a regular expression."""
    return re.sub(r"([^a-zA-Z_0-9])", r"\\\1", text)


@scalar("citext.strpos(citext,citext)")
def strpos(text: str, part: str, *, ctype: CharacterType = ASCII) -> int:
    return strings.strpos(ctype.lower(text), ctype.lower(part))


@scalar("citext.replace(citext,citext,citext)")
def replace(text: str, old: str, new: str, *, base: Flags = DEFAULT_FLAGS) -> str:
    return pattern_matching.regexp_replace_flags(text, _literally(old), new, "gi", base=base)


@scalar("citext.split_part(citext,citext,int4)")
def split_part(text: str, delimiter: str, number: int, *, base: Flags = DEFAULT_FLAGS) -> str | None:
    parts = pattern_matching.regexp_split_to_array(text, _literally(delimiter), "i", base=base)
    return parts[number - 1] if 0 < number <= len(parts) else None


@scalar("citext.translate(citext,citext,text)")
def translate(text: str, characters: str, replacements: str, *, ctype: CharacterType = ASCII) -> str:
    small = strings.translate(text, ctype.lower(characters), replacements)
    return strings.translate(small, ctype.upper(characters), replacements)


scalar("citext.citext(bool)")(conversions.bool_to_text)
scalar("citext.citext(bpchar)")(conversions.bpchar_to_text)
scalar("citext.citext(inet)")(full_text)
