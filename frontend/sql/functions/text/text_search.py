"""Text search functions and operators (PostgreSQL manual, 9.13). `frontend/sql/text_search` has the algorithms."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Any

from frontend.builtin.registry import scalar, set_returning
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.evaluation.trigger_data import BUILTIN_TRIGGERS, Row, TriggerData
from frontend.sql.binder.types import Types
from frontend.sql.system_catalog.object_names import split_name
from frontend.sql.text_search import analysis, matching, objects, ranking
from frontend.sql.text_search.dictionaries import lexizer
from frontend.sql.text_search.headlines import Headline, headline_options
from frontend.sql.text_search.objects import TokenType
from frontend.types import oids, tsquery, tsvector
from frontend.types.arrays import flatten
from frontend.types.casts import is_binary_coercible
from frontend.types.json_types import parse_json
from frontend.types.tsquery import Operation, tree_of, value_of
from frontend.types.tsvector import POSITION_MAX, WEIGHT_LETTERS, encode_occurrences, entries, from_entries, occurrences
from storage.catalog.objects import TextSearchConfiguration, TextSearchDictionary

_JSON_TOKEN = r'("(?>(?:[^"\\]|\\.)*)")(\s*+:)?|[\w.+-]++'
"""Matches a string (group 1; it is a key if group 2 matches too), a number or a keyword in valid JSON."""


@scalar("get_current_ts_config()", context=True)
def current_configuration(context: Context) -> int:
    name = context.get_setting("default_text_search_config") or ""
    return objects.require(context, TextSearchConfiguration, split_name(name)).oid


def _configured(
    name: str, *arguments: str, register: Callable[..., Any] = scalar
) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Register a function of (context, configuration, …) for each argument list, with and without a regconfig."""

    def register_both(function: Callable[..., Any]) -> Callable[..., Any]:
        register(*[f"{name}(regconfig,{each})" for each in arguments], context=True)(function)
        register(*[f"{name}({each})" for each in arguments], context=True)(
            lambda context, *values: function(context, current_configuration(context), *values)
        )
        return function

    return register_both


# ── documents and queries ───────────────────────────────────────────────────────────────────────────────────────────


@_configured("to_tsvector", "text")
def to_tsvector(context: Context, configuration: int, text: str) -> bytes:
    return analysis.to_tsvector(context, configuration, (text,))


@_configured("to_tsvector", "json", "jsonb")
@_configured("json_to_tsvector", "json,jsonb")
@_configured("jsonb_to_tsvector", "jsonb,jsonb")
def json_to_tsvector(context: Context, configuration: int, document: str, flags: str = '"string"') -> bytes:
    wanted = _json_kinds(parse_json(flags))
    texts = []
    for found in re.finditer(_JSON_TOKEN, document):
        if found[1]:
            kind, text = "key" if found[2] else "string", parse_json(found[1])
        else:
            kind, text = "boolean" if found[0] in ("true", "false") else "numeric" * found[0][-1:].isdigit(), found[0]
        if kind in wanted:
            texts.append(text)
    return analysis.to_tsvector(context, configuration, texts)


def _json_kinds(flags: Any) -> set[str]:
    kinds = {"string", "numeric", "boolean", "key"}
    if isinstance(flags, dict):
        raise SqlError("22023", "wrong flag type, only arrays and scalars are allowed")
    hint = 'Possible values are: "string", "numeric", "boolean", "key", and "all".'
    found = set()
    for flag in flags if isinstance(flags, list) else [flags]:
        if type(flag) is not str:
            raise SqlError("22023", "flag array element is not a string", hint=hint)
        if flag.lower() not in (*kinds, "all"):
            raise SqlError("22023", f'wrong flag in flag array: "{flag}"', hint=hint)
        found.add(flag.lower())
    return kinds if "all" in found else found


for _name, _syntax in {"": "operators", "plain": "plain", "phrase": "phrase", "websearch_": "web"}.items():
    _configured(f"{_name}to_tsquery", "text")(partial(analysis.to_tsquery, syntax=_syntax))


@scalar("ts_match_vq(tsvector,tsquery)", inline="ts_matcher({1})({0})", names={"ts_matcher": matching.matcher})
def matches(vector: bytes, query: bytes) -> bool:
    return matching.matcher(query)(vector)


@scalar("ts_match_qv(tsquery,tsvector)", inline="ts_matcher({0})({1})", names={"ts_matcher": matching.matcher})
def is_matched_by(query: bytes, vector: bytes) -> bool:
    return matches(vector, query)


@scalar("ts_match_tq(text,tsquery)", context=True)
def text_matches(context: Context, text: str, query: bytes) -> bool:
    return matches(to_tsvector(context, current_configuration(context), text), query)


@scalar("ts_match_tt(text,text)", context=True)
def text_matches_words(context: Context, text: str, words: str) -> bool:
    return text_matches(context, text, analysis.to_tsquery(context, current_configuration(context), words, "plain"))


def _update_trigger(context: Context, data: TriggerData, old: Row | None, new: Row | None, *, by_column: bool) -> Row:
    """Set a tsvector column from text columns. The arguments are that column, the configuration and the others."""
    if data.when != "BEFORE" or data.level != "ROW" or new is None or len(data.arguments) < 3:
        raise SqlError(
            "39P01",
            "tsvector_update_trigger must be fired BEFORE INSERT or UPDATE for each row",
            hint="Its arguments must be tsvector_field, ts_config, text_field1, ...",
        )
    columns = {column.name: column for column in data.relation.columns if not column.dropped}

    def place(name: str, role: str, type_oid: int, described: str) -> int:
        if name not in columns:
            raise SqlError("42703", f'{role}column "{name}" does not exist')
        if not is_binary_coercible(Types(context.catalog).base(columns[name].type)[0], type_oid):
            raise SqlError("42804", f'column "{name}" is not of {described} type')
        return columns[name].number - 1

    target, name, *sources = data.arguments
    result, target_place = list(new), place(target, "tsvector ", oids.TSVECTOR, "tsvector")
    # The configuration is in a column of the row, or is named. A name must not depend on the writer's search path.
    if by_column:
        configuration = new[place(name, "configuration ", oids.REGCONFIG, "regconfig")]
        if configuration is None:
            raise SqlError("22004", f'configuration column "{name}" must not be null')
    elif len(split_name(name)) < 2:
        raise SqlError("22023", f'text search configuration name "{name}" must be schema-qualified')
    else:
        configuration = objects.require(context, TextSearchConfiguration, split_name(name)).oid

    # An UPDATE that assigns to none of the text columns leaves the vector as it is.
    places = [place(source, "", oids.TEXT, "a character") for source in sources]
    if old is not None and not any(each + 1 in data.updated for each in places):
        return result
    texts = [new[each] for each in places]
    result[target_place] = analysis.to_tsvector(context, configuration, filter(None, texts), is_continuous=True)
    return result


BUILTIN_TRIGGERS["tsvector_update_trigger"] = partial(_update_trigger, by_column=False)
BUILTIN_TRIGGERS["tsvector_update_trigger_column"] = partial(_update_trigger, by_column=True)


# ── ranks and headlines ─────────────────────────────────────────────────────────────────────────────────────────────


def _weights(given: list[Any]) -> ranking.Weights:
    if not given or isinstance(given[0], list):
        raise SqlError("2202E", "array of weight must be one-dimensional")
    if len(given) < len(WEIGHT_LETTERS):
        raise SqlError("2202E", "array of weight is too short")
    if None in given:
        raise SqlError("22004", "array of weight must not contain nulls")
    if any(weight > 1 for weight in given[: len(WEIGHT_LETTERS)]):
        raise SqlError("22023", "weight out of range")
    return tuple([own if own >= 0 else usual for own, usual in zip(given, ranking.DEFAULT_WEIGHTS, strict=False)])


@scalar("ts_rank(tsvector,tsquery)", "ts_rank(tsvector,tsquery,int4)")
def rank(vector: bytes, query: bytes, method: int = 0) -> float:
    return ranking.ranker(query, method)(vector)


@scalar("ts_rank(_float4,tsvector,tsquery)", "ts_rank(_float4,tsvector,tsquery,int4)")
def weighted_rank(weights: list[Any], vector: bytes, query: bytes, method: int = 0) -> float:
    return ranking.ranker(query, method, _weights(weights))(vector)


scalar("ts_rank_cd(tsvector,tsquery)", "ts_rank_cd(tsvector,tsquery,int4)")(ranking.cover_density)


@scalar("ts_rank_cd(_float4,tsvector,tsquery)", "ts_rank_cd(_float4,tsvector,tsquery,int4)")
def weighted_cover_density(weights: list[Any], vector: bytes, query: bytes, method: int = 0) -> float:
    return ranking.cover_density(vector, query, method, _weights(weights))


@_configured("ts_headline", "text,tsquery", "text,tsquery,text")
def headline(context: Context, configuration: int, text: str, query: bytes, options: str = "") -> str:
    analyzer = analysis.analyzer(context.catalog, configuration)
    return Headline(context, analyzer, text, tree_of(query), headline_options(context, options)).text()


@_configured("ts_headline", "jsonb,tsquery", "jsonb,tsquery,text")
def jsonb_headline(context: Context, configuration: int, document: str, query: bytes, options: str = "") -> str:
    analyzer, parsed = analysis.analyzer(context.catalog, configuration), headline_options(context, options)

    def replaced(found: re.Match[str]) -> str:
        if not found[1] or found[2]:
            return found[0]
        return json.dumps(
            Headline(context, analyzer, parse_json(found[1]), tree_of(query), parsed).text(), ensure_ascii=False
        )

    return re.sub(_JSON_TOKEN, replaced, document)


@_configured("ts_headline", "json,tsquery", "json,tsquery,text")
def json_headline(context: Context, configuration: int, document: str, query: bytes, options: str = "") -> str:
    compact = re.sub(r'("(?>(?:[^"\\]|\\.)*)")|\s++', lambda found: found[1] or "", document)
    return str(jsonb_headline(context, configuration, compact, query, options))


# ── tsvector ────────────────────────────────────────────────────────────────────────────────────────────────────────


@scalar("length(tsvector)")
def length(vector: bytes) -> int:
    return vector.count(tsvector.START)


@scalar("strip(tsvector)")
def strip(vector: bytes) -> bytes:
    return from_entries([(lexeme, b"") for lexeme in tsvector.lexemes(vector)])


def _weight(letter: str) -> int:
    if not letter or letter.upper() not in WEIGHT_LETTERS:
        raise SqlError("22023", f'unrecognized weight: "{letter}"')
    return WEIGHT_LETTERS.index(letter.upper())


def _lexemes(texts: list[Any]) -> set[bytes]:
    return {text.encode() for text in flatten(texts) if text is not None}


@scalar("setweight(tsvector,char)", "setweight(tsvector,char,_text)")
def set_weight(vector: bytes, letter: str, only: list[Any] | None = None) -> bytes:
    weight, chosen = _weight(letter), None if only is None else _lexemes(only)
    return from_entries(
        [
            (lexeme, encode_occurrences([each & ~3 | weight for each in occurrences(encoded)]))
            if chosen is None or lexeme in chosen
            else (lexeme, encoded)
            for lexeme, encoded in entries(vector)
        ]
    )


@scalar("tsvector_concat(tsvector,tsvector)")
def concatenate(left: bytes, right: bytes) -> bytes:
    found = dict(entries(left))
    shift = max(occurrences(b"".join(found.values())), default=0) >> 2
    for lexeme, encoded in entries(right):
        own = occurrences(found.get(lexeme, b""))
        for each in occurrences(encoded):
            if own and (len(own) == tsvector.OCCURRENCES_MAX or own[-1] >> 2 == POSITION_MAX):
                break
            own.append(min((each >> 2) + shift, POSITION_MAX) << 2 | each & 3)
        found[lexeme] = encode_occurrences(own)
    return tsvector.checked(from_entries(sorted(found.items())))


@scalar("ts_delete(tsvector,text)", "ts_delete(tsvector,_text)")
def delete(vector: bytes, texts: str | list[Any]) -> bytes:
    unwanted = _lexemes([texts] if isinstance(texts, str) else texts)
    return from_entries([entry for entry in entries(vector) if entry[0] not in unwanted])


@scalar("ts_filter(tsvector,_char)")
def filter_by_weight(vector: bytes, letters: list[Any]) -> bytes:
    if None in flatten(letters):
        raise SqlError("22004", "weight array may not contain nulls")
    wanted = set(map(_weight, flatten(letters)))
    kept = [(lexeme, [each for each in occurrences(found) if each & 3 in wanted]) for lexeme, found in entries(vector)]
    return from_entries([(lexeme, encode_occurrences(found)) for lexeme, found in kept if found])


@scalar("tsvector_to_array(tsvector)")
def to_array(vector: bytes) -> list[str]:
    return [lexeme.decode() for lexeme in tsvector.lexemes(vector)]


@scalar("array_to_tsvector(_text)")
def from_array(texts: list[Any]) -> bytes:
    if None in flatten(texts):
        raise SqlError("22004", "lexeme array may not contain nulls")
    if "" in flatten(texts):
        raise SqlError("2200F", "lexeme array may not contain empty strings")
    if (size := max(map(len, _lexemes(texts)), default=0)) > tsvector.LEXEME_BYTES_MAX:
        raise SqlError("54000", f"word is too long ({size} bytes, max {tsvector.LEXEME_BYTES_MAX} bytes)")
    return tsvector.from_occurrences({lexeme: [] for lexeme in _lexemes(texts)})


@set_returning("unnest(tsvector)")
def unnest(vector: bytes) -> Iterator[tuple[str, list[int] | None, list[str] | None]]:
    for lexeme, encoded in entries(vector):
        found = occurrences(encoded)
        yield (
            lexeme.decode(),
            [each >> 2 for each in found] or None,
            [WEIGHT_LETTERS[each & 3] for each in found] or None,
        )


# ── tsquery ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def _combine(operator: int, left: bytes, right: bytes, distance: int = 1) -> bytes:
    operands = tree_of(left), tree_of(right)
    distance = tsquery.checked_distance(distance) if operator == tsquery.PHRASE else 0
    return value_of(Operation(operator, operands, distance) if all(operands) else operands[0] or operands[1])


scalar("tsquery_and(tsquery,tsquery)")(partial(_combine, tsquery.AND))
scalar("tsquery_or(tsquery,tsquery)")(partial(_combine, tsquery.OR))
scalar("tsquery_phrase(tsquery,tsquery)", "tsquery_phrase(tsquery,tsquery,int4)")(partial(_combine, tsquery.PHRASE))


@scalar("tsquery_not(tsquery)")
def negate(query: bytes) -> bytes:
    tree = tree_of(query)
    return value_of(tree and Operation(tsquery.NOT, (tree,)))


@scalar("tsq_mcontains(tsquery,tsquery)", commuted="tsq_mcontained(tsquery,tsquery)")
def contains(query: bytes, other: bytes) -> bool:
    outer, inner = ({term.lexeme for term in tsquery.terms(tree_of(each))} for each in (query, other))
    return inner <= outer


@scalar("numnode(tsquery)")
def node_count(query: bytes) -> int:
    return len(list(tsquery.nodes(tree_of(query))))


@scalar("querytree(tsquery)")
def indexable_part(query: bytes) -> str:
    tree = tree_of(query)
    return "" if tree is None else tsquery.text_of(matching.without_negations(tree)) or "T"


@scalar("ts_rewrite(tsquery,tsquery,tsquery)")
def rewrite(query: bytes, target: bytes, substitute: bytes) -> bytes:
    return value_of(matching.rewritten(tree_of(query), tree_of(target), tree_of(substitute)))


def _rows_of(context: Context, query: str, types: tuple[int, ...], message: str) -> Iterable[Sequence[Any]]:
    try:
        return context.routines.query(query, types)
    except SqlError as error:
        if error.message.startswith("structure of query"):
            raise SqlError("22023", message) from None
        raise


@scalar("ts_rewrite(tsquery,text)", context=True)
def rewrite_by_table(context: Context, query: bytes, rules: str) -> bytes:
    message = "ts_rewrite query must return two tsquery columns"
    tree = tree_of(query)
    for target, substitute in _rows_of(context, rules, (oids.TSQUERY, oids.TSQUERY), message):
        if target is not None and substitute is not None:
            tree = matching.rewritten(tree, tree_of(target), tree_of(substitute))
    return value_of(matching.canonical(tree))


@set_returning("ts_stat(text)", "ts_stat(text,text)", context=True)
def statistics(context: Context, query: str, letters: str = "") -> Iterator[tuple[str, int, int]]:
    """Yield each lexeme with its numbers of documents and occurrences. `letters` selects occurrences by weight."""
    weights = {weight for weight, letter in enumerate(WEIGHT_LETTERS) if letter in letters.upper()}
    found: dict[bytes, tuple[int, int]] = {}
    for (vector,) in _rows_of(context, query, (oids.TSVECTOR,), "ts_stat query must return one tsvector column"):
        for lexeme, encoded in entries(vector or b""):
            own = occurrences(encoded)
            if count := sum([each & 3 in weights for each in own]) if weights else len(own) or 1:
                documents, total = found.get(lexeme, (0, 0))
                found[lexeme] = documents + 1, total + count
    for lexeme in sorted(found, reverse=True):
        yield lexeme.decode(), *found[lexeme]


# ── testing and debugging ───────────────────────────────────────────────────────────────────────────────────────────


def _require_parser(parser: int | str) -> None:
    if parser != objects.PARSER_OID:
        objects.require_parser(split_name(str(parser)))


@set_returning("ts_token_type(oid)", "ts_token_type(text)")
def token_types(parser: int | str) -> list[tuple[int, str, str]]:
    _require_parser(parser)
    return [(int(kind), kind.name.lower(), kind.description) for kind in TokenType]


def _tokens(context: Context, text: str) -> list[tuple[TokenType, str]]:
    found: list[tuple[TokenType, str]] = analysis.parser().tokens(text, analysis.has_unicode_classes(context.catalog))
    return found


@set_returning("ts_parse(oid,text)", "ts_parse(text,text)", context=True)
def parse(context: Context, parser: int | str, text: str) -> list[tuple[int, str]]:
    _require_parser(parser)
    return [(int(kind), token) for kind, token in _tokens(context, text)]


@scalar("ts_lexize(regdictionary,text)", context=True)
def lexize(context: Context, oid: int, token: str) -> list[str] | None:
    dictionary = objects.require_oid(context.catalog, TextSearchDictionary, oid)
    found = lexizer(dictionary.template, dictionary.options, analysis.ctype_of(context.catalog))(token)
    if found is None:  # The dictionary does not know the token.
        return None
    return [found] if found else []  # A stop word has no lexeme.


@_configured("ts_debug", "text", register=set_returning)
def debug(context: Context, configuration: int, text: str) -> Iterator[tuple[Any, ...]]:
    dictionaries = analysis.analyzer(context.catalog, configuration).dictionaries
    for kind, token in _tokens(context, text):
        own = dictionaries.get(kind, [])
        results = [
            (oid, [found] if found else []) for oid, function, _ in own if (found := function(token)) is not None
        ]
        oid, lexemes = results[0] if results else (None, None)
        yield kind.name.lower(), kind.description, token, [each for each, _, _ in own], oid, lexemes


def _is_visible(kind: type[objects.Kind], context: Context, oid: int) -> bool | None:
    item = objects.by_oid(context.catalog, kind, oid)
    return None if item is None else objects.is_visible(context, item)


scalar("pg_ts_config_is_visible(oid)", context=True)(partial(_is_visible, TextSearchConfiguration))
scalar("pg_ts_dict_is_visible(oid)", context=True)(partial(_is_visible, TextSearchDictionary))


scalar("tsvectorsend(tsvector)", context=True)(lambda context, vector: tsvector.BEHAVIOR.send(vector, context))
scalar("tsquerysend(tsquery)")(bytes)
