"""Applies a text search configuration: converts documents to tsvector values and search strings to tsquery values."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from functools import lru_cache
from importlib import import_module
from types import ModuleType

from frontend.evaluation.context import Context
from frontend.sql.text_search import objects
from frontend.sql.text_search.dictionaries import Lexize, lexizer
from frontend.sql.text_search.objects import TokenType
from frontend.types import tsquery, tsvector
from frontend.types.character_types import CharacterType, character_type, is_c
from frontend.types.tsquery import AND, NOT, OR, PHRASE, Node, Operation, Term, Token
from frontend.types.tsvector import LEXEME_BYTES_MAX, OCCURRENCES_MAX, POSITION_MAX
from storage.catalog.catalog import Catalog
from storage.catalog.objects import TextSearchConfiguration, TextSearchDictionary

_CACHED_WORDS_MAX = 30_000
_Definition = tuple[int, str, tuple[tuple[str, str], ...]]
"""A dictionary's OID, template and options."""


def parser() -> ModuleType:
    """Import the parser, whose patterns take too long to compile when the node starts."""
    return import_module("frontend.sql.text_search.parser")


def ctype_of(catalog: Catalog) -> CharacterType:
    """Return the database's LC_CTYPE, which text search uses even if the database has an ICU locale."""
    return character_type(catalog.database.locale.ctype)


def has_unicode_classes(catalog: Catalog) -> bool:
    """Check whether the database's locale defines letters and their case by Unicode."""
    return not is_c(catalog.database.locale.ctype)


class Analyzer(dict[str, bytes | None]):
    """A configuration that is ready for use. As a dictionary, it caches the `lexeme` of words that are all letters."""

    def __init__(self, mappings: tuple[tuple[int, tuple[_Definition, ...]], ...], ctype: CharacterType) -> None:
        super().__init__()
        self.is_unicode = not is_c(ctype.name)
        self._parser = parser()
        functions = {
            oid: (oid, lexizer(template, dict(options), ctype), template == "unaccent")
            for oid, template, options in {each for _, definitions in mappings for each in definitions}
        }
        self.dictionaries: dict[int, list[tuple[int, Lexize, bool]]] = {
            kind: [functions[oid] for oid, _, _ in definitions] for kind, definitions in mappings
        }
        """For each token type: the OID and function of its dictionaries, and whether each passes its result on."""

    def __missing__(self, word: str) -> bytes | None:
        if len(self) >= _CACHED_WORDS_MAX:
            self.clear()
        found = self[word] = self.lexeme(TokenType.ASCIIWORD if word.isascii() else TokenType.WORD, word)
        return found

    def lexeme(self, kind: int, token: str) -> bytes | None:
        """Return a token's lexeme, b"" for a stop word, or None if the token takes up no position."""
        for _, lexize, is_filter in self.dictionaries.get(kind, ()):
            found = lexize(token)
            if found is not None:
                if not is_filter:
                    return found.encode()
                token = found
        return None

    def tokens(self, context: Context, text: str) -> list[tuple[TokenType, str]]:
        """Return the (type, text) of all tokens that are not too long."""
        found: list[tuple[TokenType, str]] = self._parser.tokens(text, self.is_unicode)
        return [token for token in found if len(token[1]) < 100 or _fits(context, token[1])]

    def lexemes(self, context: Context, text: str) -> list[bytes]:
        """Return the lexeme at each position of a text, with b"" for stop words."""
        found: list[bytes | None] = []
        if TokenType.BLANK in self.dictionaries:
            found += [self.lexeme(*token) for token in self.tokens(context, text)]
        else:
            for kind, words in self._parser.words(text, self.is_unicode):
                if kind is None:
                    found += map(self.__getitem__, words)
                elif _fits(context, words[0]):
                    found.append(self.lexeme(kind, words[0]))
        return [lexeme for lexeme in found if lexeme is not None]


def _fits(context: Context, token: str) -> bool:
    if len(token) * 4 <= LEXEME_BYTES_MAX or len(token.encode()) <= LEXEME_BYTES_MAX:
        return True
    detail = f"Words longer than {LEXEME_BYTES_MAX + 1} characters are ignored."
    tsquery.notify(context, "word is too long to be indexed", "54000", detail)
    return False


_shared_analyzer = lru_cache(maxsize=8)(Analyzer)


@lru_cache(maxsize=8)
def analyzer(catalog: Catalog, configuration: int) -> Analyzer:
    """Return the analyzer for a configuration's OID. Raises 42704 if there is no such configuration."""

    def definition(oid: int) -> _Definition:
        dictionary = objects.require_oid(catalog, TextSearchDictionary, oid)
        return oid, dictionary.template, tuple(dictionary.options.items())

    record = objects.require_oid(catalog, TextSearchConfiguration, configuration)
    mappings = tuple([(kind, tuple(map(definition, dictionaries))) for kind, dictionaries in record.mappings])
    return _shared_analyzer(mappings, ctype_of(catalog))


def to_tsvector(context: Context, configuration: int, texts: Iterable[str], *, is_continuous: bool = False) -> bytes:
    """Convert the parts of a document to a tsvector. Unless `is_continuous`, a free position separates the parts."""
    lexemes_of = analyzer(context.catalog, configuration).lexemes
    lexemes: list[bytes] = []
    for text in texts:
        own = lexemes_of(context, text)
        lexemes += [*own, b""] if any(own) and not is_continuous else own
    found: dict[bytes, str] = {}
    for occurrence, lexeme in zip(range(4, POSITION_MAX << 2, 4), lexemes, strict=False):
        if lexeme:
            found[lexeme] = found[lexeme] + chr(occurrence) if lexeme in found else chr(occurrence)
    for lexeme in set(lexemes[POSITION_MAX - 1 :]) - {b""}:
        found[lexeme] = found.get(lexeme, "") + chr(POSITION_MAX << 2)
    pairs = [
        (lexeme, found[lexeme][: OCCURRENCES_MAX - 1].encode("utf-8", "surrogatepass")) for lexeme in sorted(found)
    ]
    return tsvector.checked(tsvector.from_entries(pairs))


def to_tsquery(context: Context, configuration: int, text: str, syntax: str) -> bytes:
    """Convert a search string to a tsquery.

    Args:
        syntax: "operators" for to_tsquery, "plain", "phrase" or "web".
    """
    lexemes_of = analyzer(context.catalog, configuration).lexemes
    operator, distance = (AND, 0) if syntax == "plain" else (PHRASE, 1)

    def operand(words: str, weights: int = 0, is_prefix: bool = False) -> Node | None:
        # The lexemes of one operand are joined by AND or as a phrase. In a phrase, a stop word widens the distance.
        tree: Node | None = None
        gap = 0
        for lexeme in lexemes_of(context, words):
            gap += distance
            if lexeme:
                term = Term(lexeme, weights, is_prefix)
                tree, gap = term if tree is None else Operation(operator, (tree, term), gap), 0
        return tree

    # Only the syntaxes with operators are split into tokens. In the others, the whole text is one operand.
    tokens: Iterable[Token]
    if syntax == "operators":
        tokens = tsquery.tokens(text, operand)
    elif syntax == "web":
        tokens = [
            operand(token) if isinstance(token, str) else token
            for token in _web_tokens(text, has_unicode_classes(context.catalog))
        ]
    else:
        tokens = [operand(text)] if text else []

    # An operand of only stop words is None in the tree, and is then removed together with its operator.
    trees = tsquery.parse(tokens)
    if not trees:
        return tsquery.without_lexemes(context, text)
    tree, _, _ = _without_stop_words(trees[0])
    if tree is None:
        tsquery.notify(context, "text-search query contains only stop words or doesn't contain lexemes, ignored")
    return tsquery.value_of(tree)


def _web_tokens(text: str, is_unicode: bool) -> Iterator[str | tuple[int, int]]:
    """Yield the operands and operators of websearch_to_tsquery's syntax, which has no errors."""
    operand = re.compile(r'(?a)([-\s!&|()<]*+)(?:"([^"]*+)"?|([^\s][^\s!&|()<:"]*+))?')
    operator = re.compile(r"(?si)[ \t-\r!&|()<]*+(or(?=[^\w-][ \t-\r]*+.))?", re.UNICODE if is_unicode else re.ASCII)
    place = 0
    while text.strip(tsvector.SPACE):
        found = operand.match(text, place)
        assert found is not None
        yield from [(NOT, 0)] * found[1].count("-")
        yield found[2] or found[3] or ""
        found = operator.match(text, found.end())
        assert found is not None
        place = found.end()
        if place == len(text):
            return
        yield OR if found[1] else AND, 0


def _without_stop_words(node: Node | None) -> tuple[Node | None, int, int]:
    """Remove stop words from a tree. Also return the positions that they took up before and after what remains."""
    if not isinstance(node, Operation):
        return node, 0, 0
    left, before, after_left = _without_stop_words(node.operands[0])
    if node.operator == NOT:
        return left and node._replace(operands=(left,)), before, after_left
    right, before_right, after = _without_stop_words(node.operands[1])
    if node.operator != PHRASE:
        if left is None and right is None:
            return None, max(before, after), max(before, after)
        if left is None or right is None:
            return (right, before_right, after) if left is None else (left, before, after_left)
        return node._replace(operands=(left, right)), 0, 0
    between = after_left + node.distance + before_right
    if left is None or right is None:
        return left or right, before if left else between, after if right else between
    return Operation(PHRASE, (left, right), between), before, after
