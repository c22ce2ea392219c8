"""ts_headline (PostgreSQL manual, 12.3.4): chooses excerpts of a document and marks the words of the query in them.

A *cover* is a shortest range of tokens that matches the query. Without MaxFragments, the headline is the best cover,
stretched or cut to between MinWords and MaxWords. With it, covers are cut into fragments, and those with the most query
words are shown. An excerpt avoids ending in a short word, a number or punctuation.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import accumulate

from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.evaluation.large_values import joined
from frontend.sql.text_search.analysis import Analyzer
from frontend.sql.text_search.matching import Matches, Positions, holds, phrase_matches
from frontend.sql.text_search.objects import NOT_INDEXED, TokenType, parse_options
from frontend.types import oids
from frontend.types.registry import type_by_oid
from frontend.types.tsquery import AND, NOT, PHRASE, Node, Term, terms
from frontend.types.tsvector import POSITION_MAX

_OPTION_BYTES_MAX = 32_767
_WHOLES = frozenset({TokenType.URL, TokenType.NUMHWORD, TokenType.ASCIIHWORD, TokenType.HWORD})
"""Tokens that are followed by their parts, and are therefore not printed."""
_NOT_WORDS = _WHOLES | {TokenType.BLANK, TokenType.TAG}
_POOR_ENDS = (
    _WHOLES | NOT_INDEXED | {TokenType.SFLOAT, TokenType.VERSION, TokenType.FLOAT, TokenType.INT, TokenType.UINT}
)


@dataclass(slots=True)
class Options:
    """The options of ts_headline, by their names in lower case."""

    maxwords: int = 35
    minwords: int = 15
    shortword: int = 3
    maxfragments: int = 0
    startsel: str = "<b>"
    stopsel: str = "</b>"
    fragmentdelimiter: str = " ... "
    highlightall: bool = False


def headline_options(context: Context, text: str) -> Options:
    """Parse and check an option list. Raises 22023, 22P02 or 42601 if it is invalid."""
    options = Options()
    for name, value in parse_options(text):
        field = name.lower()
        if field not in Options.__dataclass_fields__:
            raise SqlError("22023", f'unrecognized headline parameter: "{name}"')
        if len(value.encode()) > _OPTION_BYTES_MAX:
            raise SqlError("22023", f'value for "{name}" is too long')
        if field == "highlightall":
            options.highlightall = value.lower() in ("1", "on", "true", "t", "y", "yes")
        else:
            is_number = isinstance(getattr(options, field), int)
            setattr(options, field, type_by_oid(oids.INT4).input(value, -1, context) if is_number else value)
    for is_wrong, message in (
        (options.minwords >= options.maxwords, "MinWords should be less than MaxWords"),
        (options.minwords <= 0, "MinWords should be positive"),
        (options.shortword < 0, "ShortWord should be >= 0"),
        (options.maxfragments < 0, "MaxFragments should be >= 0"),
    ):
        if is_wrong and not options.highlightall:
            raise SqlError("22023", message)
    return options


def _locations(node: Node, positions: Positions) -> list[Matches] | None:
    """Return lists of matches such that a cover contains one match of each list; None if the query does not match."""
    if isinstance(node, Term) or node.operator == PHRASE:
        found = phrase_matches(node, positions)
        if found is None or not found.exist:
            return None
        return [] if found.is_negated else [found]

    # An empty list is a match that needs no word, as that of a negation.
    left = _locations(node.operands[0], positions)
    if node.operator == NOT:
        return [] if left is None else None
    right = _locations(node.operands[1], positions)
    if node.operator == AND:
        return None if left is None or right is None else left + right

    # OR: either side can supply the match. (a & b) | c is distributed to (a | c) & (b | c).
    if not left or not right:
        return left or right or (None if left is None and right is None else [])
    return [Matches({*one.ends, *other.ends}, False, max(one.width, other.width)) for one in left for other in right]


class Headline:
    """The headline of one document."""

    def __init__(self, context: Context, analyzer: Analyzer, text: str, tree: Node | None, options: Options) -> None:
        self._tree, self._options = tree, options
        self._tokens: list[tuple[TokenType, str, bool]] = []
        """Each token's type and text, and whether it matches a term."""
        self._hits: list[tuple[int, int, Term]] = []
        """The position, token index and term of each match."""
        self._repeats: set[int] = set()
        """Indexes of the extra copies of tokens that match several terms. PostgreSQL counts them as words."""
        wanted, position = terms(tree), 0
        starts = tuple([term.lexeme for term in wanted])
        for kind, token in analyzer.tokens(context, text):
            lexeme = analyzer[token] if kind <= TokenType.WORD else analyzer.lexeme(kind, token)
            position += lexeme is not None and position < POSITION_MAX
            if not lexeme or not lexeme.startswith(starts):
                self._tokens.append((kind, token, False))
                continue
            own = [
                term for term in wanted if (lexeme.startswith(term.lexeme) if term.is_prefix else lexeme == term.lexeme)
            ]
            index = len(self._tokens)
            self._hits += [(position, index + place, term) for place, term in enumerate(own)]
            self._repeats.update(range(index + 1, index + len(own)))
            self._tokens += [(kind, token, bool(own))] * max(len(own), 1)
        self._is_hit = [token[2] and index not in self._repeats for index, token in enumerate(self._tokens)]
        self._words_before = list(accumulate([kind not in _NOT_WORDS for kind, _, _ in self._tokens], initial=0))
        self._hits_before = list(accumulate(self._is_hit, initial=0))
        self._shown: set[int] = set()

    def text(self) -> str:
        """Choose the excerpts and return them."""
        options = self._options
        # Show several fragments, the whole document, or the best single excerpt. Without a match, show the beginning.
        if options.maxfragments:
            self._choose_fragments()
        elif options.highlightall:
            self._shown.update(range(len(self._tokens)))
        elif excerpts := [self._excerpt(*cover) for cover in self._covers()]:
            _, first, last = max(excerpts, key=lambda excerpt: excerpt[0])
            self._shown.update(range(first, last + 1))
        if not self._shown:
            self._shown.update(range(self._after_words(0, options.minwords)))

        # A delimiter marks each gap between the shown tokens. A compound word or URL is printed by its parts.
        parts: list[str] = []
        is_inside = has_begun = False
        for index, (kind, token, is_hit) in enumerate(self._tokens):
            if index in self._repeats:
                continue
            if index in self._shown:
                if has_begun and not is_inside:
                    parts.append(options.fragmentdelimiter)
                has_begun = True
                if kind is TokenType.TAG and not options.highlightall:
                    parts.append(" ")
                elif kind not in _WHOLES:
                    parts += (options.startsel, token, options.stopsel) if is_hit else (token,)
            is_inside = index in self._shown
        return joined("", parts)

    def _words(self, first: int, last: int) -> int:
        return self._words_before[last + 1] - self._words_before[first]

    def _hit_count(self, first: int, last: int) -> int:
        return self._hits_before[last + 1] - self._hits_before[first]

    def _after_words(self, first: int, count: int) -> int:
        """Return the index after the `count` words from `first` on, or the number of tokens if there are fewer."""
        return min(bisect_left(self._words_before, self._words_before[first] + count, first), len(self._tokens))

    def _is_poor_end(self, index: int) -> bool:
        kind, token, _ = self._tokens[index]
        return (kind in _POOR_ENDS or len(token.encode()) <= self._options.shortword) and not self._is_hit[index]

    def _covers(self) -> Iterator[tuple[int, int]]:
        """Yield the first and last token index of each cover."""

        def positions_in(hits: list[tuple[int, int, Term]]) -> Positions:
            return lambda term: {position for position, _, own in hits if own == term}

        if self._tree is None:
            return
        lists = [(sorted(each.ends), each.width) for each in _locations(self._tree, positions_in(self._hits)) or ()]
        places, start = [position for position, _, _ in self._hits], 0
        while lists and all(ends[-1] >= start for ends, _ in lists):
            end = max([ends[bisect_left(ends, start)] for ends, _ in lists])
            begin = max(start, min([ends[bisect_right(ends, end + width) - 1] - width for ends, width in lists]))
            inside = self._hits[bisect_left(places, begin) : bisect_right(places, end)]
            if inside and holds(self._tree, positions_in(inside)):
                yield inside[0][1], inside[-1][1]
            start = begin + 1

    def _excerpt(self, begin: int, end: int) -> tuple[tuple[bool, int, bool], int, int]:
        """Fit a cover to the wanted length. Return its merit and its first and last token index."""
        least, most = self._options.minwords, self._options.maxwords
        first, last = begin, min(end, self._after_words(begin, most) - 1)

        def is_enough(edge: int) -> bool:
            count = self._words(first, last)
            return count >= most or (count >= least and not self._is_poor_end(edge))

        if self._words(first, last) < most:
            while not is_enough(last) and last + 1 < len(self._tokens):
                last += 1
            if self._words(first, last) < least:
                while first > 0 and (first == begin or not is_enough(first)):
                    first -= 1
        else:
            edge, count = min(last + 1, end), most
            while count > least and self._is_poor_end(edge):
                count -= self._words(edge, edge)
                last = edge = edge - 1
        return (last >= end, self._hit_count(first, last), not self._is_poor_end(last)), first, last

    def _fragments(self) -> Iterator[tuple[int, int, int, int]]:
        """Cut the covers into pieces of MaxWords that begin and end with a hit: (hits, words, first, last)."""
        for first, end in self._covers():
            while first <= end:
                while first < end and not self._is_hit[first]:
                    first += 1
                after = min(end + 1, self._after_words(first, self._options.maxwords))
                hits, words, last = self._hit_count(first, after - 1), self._words(first, after - 1), min(after, end)
                while after < end and last > first and not self._is_hit[last]:
                    words -= self._words(last, last)
                    last -= 1
                yield hits, words, first, last
                first = last + 1

    def _choose_fragments(self) -> None:
        most, shown = self._options.maxwords, self._shown
        fragments = sorted(self._fragments(), key=lambda fragment: (-fragment[0], fragment[1]))
        for _ in range(min(self._options.maxfragments, len(fragments))):
            if not fragments:
                break
            _, words, begin, end = fragments[0]
            first, last = begin, end
            if words < most:
                while first > 0 and self._words(first, begin - 1) < (most - words) // 2 and self._is_free(first - 1):
                    first -= 1
                while first < begin and self._is_poor_end(first):
                    first += 1
                words += self._words(first, begin - 1)
                while (
                    last + 1 < len(self._tokens)
                    and words + self._words(end + 1, last) < most
                    and self._is_free(last + 1)
                ):
                    last += 1
                while last > end and self._is_poor_end(last):
                    last -= 1
            shown.update(range(first, last + 1))
            fragments = [other for other in fragments[1:] if other[3] < first or other[2] > last]

    def _is_free(self, index: int) -> bool:
        return index not in self._shown or index in self._repeats
