"""Regular expression matching in time linear in the length of the text, whatever the pattern.

    Expression ─┬─▶ Python's re   inputs known to be fast; features that RE2 lacks (back references, look-around)
                └─▶ RE2           everything else: finite automata, as in PostgreSQL

`re` backtracks: `a*a*a*b` takes O(n^4) time and `(a|aa)+` takes O(2^n), and the process can do nothing else meanwhile.
However, it is three times as fast as RE2 on short texts. The parser therefore estimates the number of ways in which
`re` could try to match from one position (`Node.ways`), and `re` is used when it is certain to finish within a few
milliseconds.

**Match selection.** PostgreSQL picks the longest match at the leftmost start, or the shortest if the first quantifier
is non-greedy. `re` picks the first alternative that succeeds, and RE2 picks either that or the longest. For patterns
where this makes a difference, they only find the match, and `regex_rules` decides what they cannot: the groups, and
with `re` also the end.

**Memory.** A compiled RE2 program may use up to `_PROGRAM_BYTES_MAX`, and the `_PROGRAMS_MAX` most recently used
programs are cached.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Iterator
from functools import lru_cache
from typing import Any, Protocol

from re2 import _re2

from frontend.errors import unsupported
from frontend.evaluation.large_values import VALUE_BYTES_MAX, call_costly
from frontend.types.regex_rules import UNMATCHED, Term, divide, ends, skips_end

UNBOUNDED_WAYS = 1000
"""The weight of an unbounded repetition in `Node.ways`."""
WAYS_MAX = 10**9

_LINEAR_WAYS_MAX = 16  # Up to this many, `re` also runs in linear time.
_SHORT_WAYS_MAX = 4 * UNBOUNDED_WAYS  # At most quadratic: a few milliseconds on a short text.
_SHORT_CHARACTERS = 256
_SOURCE_CHARACTERS_MAX = 500
_PROGRAM_BYTES_MAX = 2 << 20
_PROGRAMS_MAX = 256
_INSTRUCTIONS_PER_BYTE = 16  # for `call_costly`. At worst, RE2 runs its whole program for each byte of the text.

_ANYWHERE = _re2.RE2.Anchor.UNANCHORED
_FROM_START = _re2.RE2.Anchor.ANCHOR_START

END = "\0"
"""Placeholder for the end-of-text anchor, which the engines spell differently. No pattern has a literal NUL."""


def python_source(source: str) -> str:
    """Convert a pattern emitted by the parser to the syntax of Python's `re`."""
    return source.replace(END, r"\Z")


class Match(Protocol):
    """The match interface common to both engines. `re.Match` satisfies it."""

    def start(self) -> int: ...
    def end(self) -> int: ...
    def span(self, group: int, /) -> tuple[int, int]: ...
    def groups(self) -> tuple[str | Any, ...]: ...
    def __getitem__(self, group: int, /) -> str | Any: ...


class _Found:
    """A match. Group 0 is the whole match, and a group that did not participate has the span (-1, -1).

    Args:
        undivided: The pattern, if the spans of its groups are still to be determined. Many callers need none.
    """

    __slots__ = ("_spans", "_text", "_undivided")

    def __init__(self, text: str, spans: list[tuple[int, int]], undivided: Term | None = None) -> None:
        self._text = text
        self._spans = spans
        self._undivided = undivided

    def start(self) -> int:
        return self._spans[0][0]

    def end(self) -> int:
        return self._spans[0][1]

    def span(self, group: int, /) -> tuple[int, int]:
        if group and self._undivided is not None:
            divide(self._undivided, self._text, *self._spans[0], self._spans)
            self._undivided = None
        return self._spans[group]

    def __getitem__(self, group: int, /) -> str | None:
        start, end = self.span(group)
        return None if start < 0 else self._text[start:end]

    def groups(self) -> tuple[str | None, ...]:
        return tuple(self[group] for group in range(1, len(self._spans)))


# An escape can denote a surrogate, but UTF-8 and the searched texts have none.
_SURROGATE = re.compile("[\ud800-\udfff]")


@lru_cache(maxsize=_PROGRAMS_MAX)
def _program(source: str, longest: bool, captures: bool) -> _re2.RE2 | None:
    """Compile a pattern emitted by the parser with RE2. Return None if RE2 rejects it, e.g. as too large."""
    options = _re2.RE2.Options()
    options.log_errors = False
    options.longest_match = longest
    options.never_capture = not captures
    options.max_mem = _PROGRAM_BYTES_MAX
    source = _SURROGATE.sub(lambda found: f"\\x{{{ord(found[0]):x}}}", source.replace(END, r"\z"))
    program = _re2.RE2(source.encode(), options)
    return program if program.ok() else None


def linear(source: str) -> bool:
    """Check whether RE2 can compile `source`, so that it can be matched in linear time."""
    return _program(source, False, False) is not None


class Expression:
    """A compiled regular expression.

    Attributes:
        groups: The number of capturing groups.
    """

    def __init__(
        self,
        source: str,
        flags: int,
        *,
        term: Term | None = None,
        ways: int = 1,
        regular: bool = True,
        beyond_ascii: Callable[[], Expression] | None = None,
    ) -> None:
        """Compile the pattern and decide up to which text length `re` is used.

        Args:
            source: The pattern as emitted by the parser.
            flags: Flags for `re.compile`.
            term: The pattern for `regex_rules`, or None if the first successful match is the one that PostgreSQL picks.
            ways: The number of ways in which `re` can try to match from one position.
            regular: Whether RE2 can compile the pattern (see `linear`).
            beyond_ascii: Returns the expression for texts that are not ASCII, if this one is wrong for them.
        """
        self._beyond_ascii = beyond_ascii
        self._source = source
        self.compiled = re.compile(python_source(source), flags)
        self._search = self.compiled.search
        self.groups = self.compiled.groups
        self._term = term
        self._checks_references = term is not None and term.refers_back
        program = _program(source, False, False) if regular else None
        self._weight = 1 + (program.ProgramSize() // _INSTRUCTIONS_PER_BYTE if program is not None else 0)
        self._matches_by_re_up_to = _characters_for_re(ways, len(source)) if regular else sys.maxsize
        self._finds_by_re_up_to = -1 if regular and term else self._matches_by_re_up_to

    def matches(self, text: str) -> bool:
        """Check whether the expression matches anywhere in `text`."""
        if self._beyond_ascii is not None and not text.isascii():
            return self._beyond_ascii().matches(text)
        if len(text) <= self._matches_by_re_up_to:
            return (self.search(text) if self._checks_references else self._search(text)) is not None
        data = text.encode()
        match = self._automaton(longest=False, captures=False).Match
        if (cost_bytes := len(data) * self._weight) > VALUE_BYTES_MAX:
            return bool(call_costly(cost_bytes, match, _ANYWHERE, data, 0, len(data))[0][0] >= 0)
        spans = match(_ANYWHERE, data, 0, len(data))
        return bool(spans[0][0] >= 0)

    def search(self, text: str, start: int = 0) -> Match | None:
        """Return the leftmost match at or after `start`, with the length that PostgreSQL picks, or None.

        Anchors and look-behind still see the text before `start`.
        """
        return next(self.find_all(text, start), None)

    def find_all(self, text: str, start: int = 0) -> Iterator[Match]:
        """Iterate over all non-overlapping matches from left to right.

        After an empty match, the search resumes one character later.
        """
        if self._beyond_ascii is not None and not text.isascii():
            return self._beyond_ascii().find_all(text, start)
        if len(text) <= self._finds_by_re_up_to:
            return self._find_backtracking(text, start)
        if (cost_bytes := len(text) * self._weight) > VALUE_BYTES_MAX:
            return call_costly(cost_bytes, self.find_linear, text, start)
        return self.find_linear(text, start)

    # Matching with RE2

    def _automaton(self, *, longest: bool, captures: bool) -> _re2.RE2:
        program = _program(self._source, longest, captures)
        if program is None:  # Only the variant with captures can fail to compile here.
            raise unsupported("a regular expression of this size")
        return program

    def find_linear(self, text: str, start: int) -> Iterator[Match]:
        """Yield the same matches as `find_all`, always using RE2, which is safe for texts of any length."""
        if start > len(text):
            return
        data = text.encode()
        # RE2 uses byte offsets. For non-ASCII text, character offsets are counted incrementally from the previous
        # match.
        is_ascii = len(data) == len(text)
        place = start if is_ascii else len(text[:start].encode())
        known_byte, known_character = place, start
        size = len(data)
        match = None if self._term else self._automaton(longest=False, captures=self.groups > 0).Match
        while place <= size:
            spans = match(_ANYWHERE, data, place, size) if match is not None else self._preferred_spans(data, place)
            if spans[0][0] < 0:
                return
            begin, end = spans[0]
            if not is_ascii:
                known_character += len(data[known_byte:begin].decode())
                known_byte = begin
                spans = [_in_characters(data, begin, known_character, span) for span in spans]
            yield _Found(text, spans, self._term)
            place = end
            if begin == end:
                place += 1
                while place < size and data[place] & 0xC0 == 0x80:
                    place += 1

    def _preferred_spans(self, data: bytes, place: int) -> list[tuple[int, int]]:
        """Return the byte span of the next longest or shortest match, followed by a placeholder for each group."""
        assert self._term is not None
        is_short = self._term.prefers == "short"
        program = self._automaton(longest=not is_short, captures=False)
        begin, end = program.Match(_ANYWHERE, data, place, len(data))[0]
        if begin >= 0 and is_short:
            end = _shortest_end(program, data, begin, end)
        return [(begin, end), *[UNMATCHED] * self.groups]

    # Matching with Python's re

    def _find_backtracking(self, text: str, start: int) -> Iterator[Match]:
        length = len(text)
        while start <= length:
            found = self._preferred_match(text, start)
            if found is None:
                return
            yield found
            start = found.end() + 1 if found.end() == found.start() else found.end()

    def _preferred_match(self, text: str, start: int) -> Match | None:
        if (term := self._term) is None:
            return self._search(text, start)
        first = start
        while start <= len(text) and (found := self._search(text, start)) is not None:
            begin = found.start()
            if term.refers_back and begin == len(text) and skips_end(term, text, first):
                break
            for end in ends(term, text, begin, len(text)):
                spans = [(begin, end), *[UNMATCHED] * self.groups]
                if not term.refers_back:
                    return _Found(text, spans, term)
                if divide(term, text, begin, end, spans):
                    return _Found(text, spans)
            start = begin + 1
        return None


def _characters_for_re(ways: int, source_characters: int) -> int:
    """Return the longest text length that `re` is certain to match in a few milliseconds, or -1 for none."""
    if source_characters > _SOURCE_CHARACTERS_MAX or ways > _SHORT_WAYS_MAX:
        return -1
    return sys.maxsize if ways <= _LINEAR_WAYS_MAX else _SHORT_CHARACTERS


def _in_characters(data: bytes, begin: int, begin_character: int, span: tuple[int, int]) -> tuple[int, int]:
    """Convert a byte span within a match to a character span.

    The match starts at byte offset `begin`, which is character offset `begin_character`.
    """
    start, end = span
    if start < 0:
        return span
    first = begin_character + len(data[begin:start].decode())
    return first, first + len(data[start:end].decode())


def _shortest_end(program: _re2.RE2, data: bytes, begin: int, end: int) -> int:
    """Return the end of the shortest match that starts at `begin`, given that some match ends at `end`.

    Uses an exponential search followed by a binary search.
    """

    def matches(limit: int) -> bool:
        return bool(program.Match(_FROM_START, data, begin, limit)[0][0] >= 0)

    low, high = begin - 1, begin  # Invariant: no match ends at or before `low`.
    while high < end and not matches(high):
        low, high = high, min(end, begin + 2 * (high - begin) + 1)
    while high - low > 1:
        middle = (low + high) // 2
        if matches(middle):
            high = middle
        else:
            low = middle
    return high
