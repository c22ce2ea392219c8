"""The functions whose results depend on the collation, and their implementations under collations other than C.

Each entry of `COLLATED` takes a `Collator` and the type of the first argument, and returns an implementation, or None
if that of the locale C is right. Most entries pass an extra keyword argument to the ordinary implementation.
"""

from __future__ import annotations

import operator
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from importlib import import_module
from typing import Any, NoReturn

from frontend.builtin import procs
from frontend.builtin.registry import (
    AGGREGATES,
    COLLATED,
    COLLATION_KEY,
    COLLATION_KEYS,
    SCALARS,
    SET_RETURNING,
    AggregateImplementation,
    ScalarImplementation,
    SetReturningImplementation,
)
from frontend.errors import SqlError
from frontend.sql.functions import comparison_operators, hashing
from frontend.sql.functions.aggregation.aggregates import KeyedExtreme
from frontend.types.arrays import flatten
from frontend.types.character_types import CharacterType, character_type, is_c
from frontend.types.collators import INDETERMINATE, Collator
from frontend.types.regular_expressions import Flags
from frontend.types.trigrams import ascii_only

# The functions of these modules are looked up below.
for _module in (
    "aggregation.ordered_aggregates", "extensions.citext", "extensions.ltree", "extensions.pg_trgm",
    "json.json_paths", "numeric.mathematics", "other_types.arrays", "text.pattern_matching", "text.strings",
):  # fmt: skip
    import_module(f"frontend.sql.functions.{_module}")

Specialize = Callable[[str, Collator, int], Any]

_SIGNATURES: dict[str, list[str]] = {}
for _signature in (*SCALARS, *SET_RETURNING, *AGGREGATES):
    _SIGNATURES.setdefault(_signature.partition("(")[0], []).append(_signature)

_FIRST_TYPES = (
    "(text", "(bpchar", "(name", "(citext", "(any", "(record", "(jsonb,", "(ltree", "(_ltree", "(lquery", "(_lquery",
    "(ltxtquery",
)  # fmt: skip
_RANGES = ("(anyrange", "(anymultirange", "(anyenum")


def _collated(*names: str) -> Callable[[Specialize], Specialize]:
    """Register a function of (signature, collator, type) for the overloads of `names` that can take text."""

    def register(specialize: Specialize) -> Specialize:
        for signature in [signature for name in names for signature in _SIGNATURES[name]]:
            arguments = signature[signature.index("(") :]
            if arguments.startswith(_FIRST_TYPES) and not arguments.startswith(_RANGES):
                COLLATED[signature] = partial(specialize, signature)
        return specialize

    return register


def _ordinary(signature: str) -> Any:
    return SET_RETURNING.get(signature) or SCALARS[signature]


def _with_keywords(signature: str, **keywords: object) -> Any:
    ordinary = _ordinary(signature)
    changed = replace(ordinary, call=partial(ordinary.call, **keywords))
    if getattr(ordinary, "precompile", None) is not None:
        return replace(changed, precompile=partial(ordinary.precompile, **keywords))
    return changed


def _failing(signature: str, fail: Callable[[], Any]) -> Any:
    """Return an implementation that raises an error when it is called, and not when it is planned."""
    kind = SetReturningImplementation if signature in SET_RETURNING else ScalarImplementation
    return kind(lambda *arguments: fail())


def _refuse_nondeterministic(purpose: str) -> NoReturn:
    raise SqlError("0A000", f"nondeterministic collations are not supported for {purpose}")


# ── order and equality ──────────────────────────────────────────────────────────────────────────────────────────────


def _element_keys(collator: Collator, type_oid: int) -> ScalarImplementation:
    key = collator.order_key(type_oid)
    return ScalarImplementation(lambda array: [None if item is None else key(item) for item in flatten(array)])


COLLATED[COLLATION_KEY] = lambda collator, type_oid: ScalarImplementation(collator.order_key(type_oid))
COLLATED[COLLATION_KEYS] = _element_keys


def _comparison(symbol: str, signature: str, collator: Collator, type_oid: int) -> ScalarImplementation | None:
    if collator.order is None or (collator.is_exact and symbol in ("=", "<>")):
        return None
    compare, test = collator.compare(type_oid), comparison_operators.OPERATORS[symbol]
    if "(record" in signature:
        return ScalarImplementation(comparison_operators.of_records(test, collator.order_key(type_oid)), context=True)
    python_symbol = {"=": "==", "<>": "!="}.get(symbol, symbol)
    inline = f"compare({{0}}, {{1}}) {python_symbol} 0"
    return ScalarImplementation(lambda left, right: test(compare(left, right), 0), inline, {"compare": compare})


for _fact in procs.all_operators():
    _is_comparison = _fact.name in comparison_operators.OPERATORS and _fact.function
    if _is_comparison and (_name := procs.proc_by_oid(_fact.function).name) in _SIGNATURES:
        _collated(_name)(partial(_comparison, _fact.name))
for _name, _symbol in {"eq": "=", "ne": "<>", "lt": "<", "le": "<=", "gt": ">", "ge": ">="}.items():
    _collated(f"citext.citext_{_name}")(partial(_comparison, _symbol))


@_collated(
    "bttextcmp", "bpcharcmp", "btnamecmp", "btnametextcmp", "bttextnamecmp", "btarraycmp", "btrecordcmp", "jsonb_cmp",
    "citext.citext_cmp",
)  # fmt: skip
def _three_way(signature: str, collator: Collator, type_oid: int) -> ScalarImplementation | None:
    return None if collator.order is None else ScalarImplementation(collator.compare(type_oid))


@_collated(
    *[f"{kind}_{which}" for kind in ("text", "bpchar", "array", "citext.citext") for which in ("larger", "smaller")]
)
def _choice(signature: str, collator: Collator, type_oid: int) -> ScalarImplementation:
    compare, sign = collator.compare(type_oid), 1 if "larger" in signature else -1
    return ScalarImplementation(lambda left, right: left if compare(left, right) == sign else right)


@_collated("min", "max", "citext.min", "citext.max")
def _extreme(signature: str, collator: Collator, type_oid: int) -> AggregateImplementation | None:
    if collator.order is None:
        return None
    is_min = "min(" in signature
    if not signature.endswith("(text)"):
        key = collator.order_key(type_oid)
        return AggregateImplementation(partial(KeyedExtreme, key, operator.lt if is_min else operator.gt))
    step = f"{{s}} = {{0}} if {{s}} is None or compare({{0}}, {{s}}) {'<=' if is_min else '>='} 0 else {{s}}"
    return AggregateImplementation(
        partial(KeyedExtreme, collator.key, operator.lt if is_min else operator.gt),
        inline=("None", step, "{s}"),
        names={"compare": collator.compare(type_oid)},
    )


@_collated("mode")
def _mode(signature: str, collator: Collator, type_oid: int) -> AggregateImplementation | None:
    ordinary = AGGREGATES[signature]
    return None if collator.is_exact else replace(ordinary, create=partial(ordinary.create, collator=collator))


@_collated("array_sort", "width_bucket")
def _by_order(signature: str, collator: Collator, type_oid: int) -> Any:
    return None if collator.order is None else _with_keywords(signature, collator=collator)


@_collated(
    "array_position", "array_positions", "array_remove", "array_replace", "arraycontains", "arraycontained",
    "arrayoverlap",
)  # fmt: skip
def _by_equality(signature: str, collator: Collator, type_oid: int) -> Any:
    return None if collator.is_exact else _with_keywords(signature, collator=collator)


@_collated(
    "hashtext", "hashtextextended", "hashbpchar", "citext.citext_hash",
    "citext.citext_hash_extended",
)  # fmt: skip
def _hash(signature: str, collator: Collator, type_oid: int) -> ScalarImplementation | None:
    if collator.is_exact:
        return None
    call = hashing.hash_text_extended if "extended" in signature else hashing.hash_text
    key: Callable[[str], Any] = collator.order_key(type_oid)
    as_text = _folding(collator).lower if collator.locale.folding else lambda text: key(text).hex()
    return ScalarImplementation(lambda text, *seed: call(as_text(text), *seed))


def _folding(collator: Collator) -> CharacterType:
    return character_type(collator.locale.folding or "C")


@_collated(*[f"citext.citext_pattern_{name}" for name in ("lt", "le", "gt", "ge", "cmp")])
def _folded_bytes(signature: str, collator: Collator, type_oid: int) -> ScalarImplementation:
    call, lower = SCALARS[signature].call, _folding(collator).lower
    return ScalarImplementation(lambda left, right: call(lower(left), lower(right)))


# ── case and patterns ───────────────────────────────────────────────────────────────────────────────────────────────


def _by_character_type(purpose: str, *, searches: bool = True) -> Callable[..., Specialize]:
    """Make a function of (signature, `CharacterType`) into a `Specialize`. `purpose` is for error messages."""

    def adapt(make: Callable[[str, CharacterType], Any]) -> Specialize:
        def specialize(signature: str, collator: Collator, type_oid: int) -> Any:
            named = purpose.format(signature.partition("(")[0])
            if collator is INDETERMINATE:
                return _failing(signature, partial(collator.character_type, named))
            if searches and not collator.locale.is_deterministic:
                return _failing(
                    signature, partial(_refuse_nondeterministic, named.replace("expression", "expressions"))
                )
            return make(signature, collator.character_type(named))

        return specialize

    return adapt


@_collated("lower", "upper", "initcap", "casefold")
@_by_character_type("{}() function", searches=False)
def _case(signature: str, ctype: CharacterType) -> ScalarImplementation:
    return ScalarImplementation(getattr(ctype, signature.partition("(")[0]))


@_collated(
    *[f"{kind}{name}" for kind in ("text", "name", "bpchar", "citext.text") for name in ("iclike", "icnlike")],
)
@_by_character_type("ILIKE")
def _ilike(signature: str, ctype: CharacterType) -> Any:
    return _with_keywords(signature, lower=ctype.lower)


_REGEX_OPERATORS = [f"{kind}{name}" for kind in ("text", "name", "bpchar") for name in ("regexeq", "regexne")]
_REGEX_FUNCTIONS = ["match", "matches", "replace", "split_to_array", "split_to_table"]


@_collated(
    *_REGEX_OPERATORS, *[name.replace("regex", "icregex") for name in _REGEX_OPERATORS],
    *[f"regexp_{name}" for name in (*_REGEX_FUNCTIONS, "count", "instr", "substr", "like")],
    *[f"citext.regexp_{name}" for name in _REGEX_FUNCTIONS],
    "citext.texticregexeq", "citext.texticregexne", "citext.replace", "citext.split_part",
)  # fmt: skip
@_by_character_type("regular expression")
def _regular_expression(signature: str, ctype: CharacterType) -> Any:
    return _with_keywords(signature, base=Flags(ignore_case="icregex" in signature, ctype=ctype))


for _signature in ("substring(text,text)", "substring(text,text,text)"):
    COLLATED[_signature] = partial(_regular_expression, _signature)


@_collated(
    "citext.strpos", "citext.translate", *[name for name in _SIGNATURES if name.startswith("jsonb_path_")],
    *[name for name in _SIGNATURES if name.startswith("ltree.") and "q_" in name],
)  # fmt: skip
@_by_character_type("substring searches")
def _search(signature: str, ctype: CharacterType) -> Any:
    return _with_keywords(signature, ctype=ctype)


@_collated(*[name for name in _SIGNATURES if name.startswith("pg_trgm.")])
def _trigrams(signature: str, collator: Collator, type_oid: int) -> ScalarImplementation | None:
    ordinary, ctype = SCALARS[signature], character_type(collator.locale.ctype)
    if not (is_c(ctype.name) or ctype.has_dotless_i):
        return None
    adapt = ctype.lower_each if ctype.has_dotless_i else ascii_only
    return replace(
        ordinary,
        call=lambda *values: ordinary.call(*[adapt(each) if isinstance(each, str) else each for each in values]),
    )


def _bytewise(purpose: str, signature: str, collator: Collator, type_oid: int) -> Any:
    return None if collator.locale.is_deterministic else _failing(signature, partial(_refuse_nondeterministic, purpose))


_collated("like", "notlike", *[kind + name for kind in ("text", "name", "bpchar") for name in ("like", "nlike")])(
    partial(_bytewise, "LIKE")
)
_collated("strpos", "position", "starts_with", "split_part", "replace", "string_to_array", "string_to_table")(
    partial(_bytewise, "substring searches")
)
