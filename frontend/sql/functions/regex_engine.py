"""How a compiled regular expression is matched: in time linear in the text, whatever the pattern.

    Expression ─┬─▶ Python's re   patterns and texts with which it cannot take long; what RE2 has not (back references, look-around)
                └─▶ RE2           everything else: automata, as PostgreSQL has them

`re` backtracks: `a*a*a*b` costs the fourth power of the text, `(a|aa)+` two to its power, and nothing can be done in the process
meanwhile. It is also three times as fast as RE2 on short texts. So the parser counts the ways in which `re` could try to match from one
place (`Node.ways`), and `re` gets what it surely does within a few milliseconds.

**Which match.** PostgreSQL takes the longest match from the leftmost start, or the shortest one where the first quantifier is
non-greedy; `re` takes the first alternative that works, and RE2 either that or the longest. `mode` says where the two differ. Then
the span is found first, and the groups by matching just that span.

**Memory.** A compiled program may hold up to `_PROGRAM_BYTES_MAX`, and the newest `_PROGRAMS_MAX` are kept.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from functools import lru_cache
from typing import Any, Protocol

from re2 import _re2

from frontend.errors import unsupported

UNBOUNDED_WAYS = 1000
"""What an unbounded repetition counts for in `Node.ways`."""
WAYS_MAX = 10**9

_STEADY_WAYS_MAX = 16  # then `re` is linear, too
_SHORT_WAYS_MAX = 4 * UNBOUNDED_WAYS  # at most quadratic: on a short text a few milliseconds
_SHORT_CHARACTERS = 256
_SOURCE_CHARACTERS_MAX = 500
_PROGRAM_BYTES_MAX = 2 << 20
_PROGRAMS_MAX = 256

_ANYWHERE = _re2.RE2.Anchor.UNANCHORED
_FROM_START = _re2.RE2.Anchor.ANCHOR_START
_WHOLE = _re2.RE2.Anchor.ANCHOR_BOTH

END = "\0"
"""The end of the text, which the engines write differently. As a character of its own NUL stands in no source."""


def python_source(source: str) -> str:
    """The parser's source for Python's `re`."""
    return source.replace(END, r"\Z")


class Match(Protocol):
    """What both engines say of a match; `re.Match` is one."""

    def start(self) -> int: ...
    def end(self) -> int: ...
    def span(self, group: int, /) -> tuple[int, int]: ...
    def groups(self) -> tuple[str | Any, ...]: ...
    def __getitem__(self, group: int, /) -> str | Any: ...


class _Found:
    """A match of RE2's; group 0 is the whole, and (-1, -1) the span of a group that took no part."""

    __slots__ = ("_spans", "_text")

    def __init__(self, text: str, spans: list[tuple[int, int]]) -> None:
        self._text = text
        self._spans = spans

    def start(self) -> int:
        return self._spans[0][0]

    def end(self) -> int:
        return self._spans[0][1]

    def span(self, group: int, /) -> tuple[int, int]:
        return self._spans[group]

    def __getitem__(self, group: int, /) -> str | None:
        start, end = self._spans[group]
        return None if start < 0 else self._text[start:end]

    def groups(self) -> tuple[str | None, ...]:
        return tuple(self[group] for group in range(1, len(self._spans)))


_SURROGATE = re.compile("[\ud800-\udfff]")  # an escape may mean one; UTF-8 has none, and no text that we search


@lru_cache(maxsize=_PROGRAMS_MAX)
def _program(source: str, longest: bool, captures: bool) -> _re2.RE2 | None:
    """RE2's program for a source of the parser's; None where RE2 cannot (too large)."""
    options = _re2.RE2.Options()
    options.log_errors = False
    options.longest_match = longest
    options.never_capture = not captures
    options.max_mem = _PROGRAM_BYTES_MAX
    source = _SURROGATE.sub(lambda found: f"\\x{{{ord(found[0]):x}}}", source.replace(END, r"\z"))
    program = _re2.RE2(source.encode(), options)
    return program if program.ok() else None


def linear(source: str) -> bool:
    """Whether RE2 takes it."""
    return _program(source, False, False) is not None


class Expression:
    """A compiled regular expression.

    Attributes:
        groups: the number of capturing groups.
        mode: "" (the first match that works is PostgreSQL's), "long" or "short" (the span is to be settled).
        width_max: most characters that it can match, None for any number.
    """

    __slots__ = (
        "_finds_by_re_up_to",
        "_groups_ending_empty",
        "_matches_by_re_up_to",
        "_search",
        "_source",
        "compiled",
        "groups",
        "mode",
        "width_max",
    )

    def __init__(
        self,
        source: str,
        flags: int,
        *,
        mode: str = "",
        width_max: int | None = None,
        ways: int = 1,
        regular: bool = True,
        groups_ending_empty: tuple[int, ...] = (),
    ) -> None:
        """
        Args:
            source: as the parser writes it.
            flags: for `re`.
            ways: in which `re` can try to match from one place.
            regular: RE2 takes it (`linear`).
            groups_ending_empty: those repeated by `+` that can match nothing, such as `(a?)+`: PostgreSQL repeats them a last time at the
                end, RE2 does not.
        """
        self._source = source
        self.compiled = re.compile(python_source(source), flags)
        self._search = self.compiled.search
        self.groups = self.compiled.groups
        self.mode = mode
        self.width_max = width_max
        self._groups_ending_empty = groups_ending_empty
        self._matches_by_re_up_to = _characters_for_re(ways, len(source)) if regular else sys.maxsize
        self._finds_by_re_up_to = -1 if regular and mode else self._matches_by_re_up_to

    def matches(self, text: str) -> bool:
        """Whether the expression matches anywhere."""
        if len(text) <= self._matches_by_re_up_to:
            return self._search(text) is not None
        data = text.encode()
        spans = self._automaton(longest=False, captures=False).Match(_ANYWHERE, data, 0, len(data))
        return bool(spans[0][0] >= 0)

    def search(self, text: str, start: int = 0) -> Match | None:
        """The leftmost match at or after `start`, with PostgreSQL's choice of length; the text before it is context."""
        return next(self.find_all(text, start), None)

    def find_all(self, text: str, start: int = 0) -> Iterator[Match]:
        """All matches, left to right, without overlap; after an empty match the search goes on one character later."""
        if len(text) <= self._finds_by_re_up_to:
            return self._find_backtracking(text, start)
        return self.find_linear(text, start)

    # by RE2

    def _automaton(self, *, longest: bool, captures: bool) -> _re2.RE2:
        program = _program(self._source, longest, captures)
        if program is None:  # it takes the same pattern without captures
            raise unsupported("a regular expression of this size")
        return program

    def find_linear(self, text: str, start: int) -> Iterator[Match]:
        """`find_all` for texts of any length."""
        if start > len(text):
            return
        data = text.encode()
        # Places are of bytes here, and a text of ASCII has the same ones; otherwise they are counted on from the last match.
        is_ascii = len(data) == len(text)
        place = start if is_ascii else len(text[:start].encode())
        known_byte, known_character = place, start
        size = len(data)
        match = None if self.mode else self._automaton(longest=False, captures=self.groups > 0).Match
        while place <= size:
            spans = match(_ANYWHERE, data, place, size) if match is not None else self._settled_spans(data, place)
            if spans[0][0] < 0:
                return
            begin, end = spans[0]
            for group in self._groups_ending_empty:
                spans[group] = (spans[group][1], spans[group][1])
            if is_ascii:
                yield _Found(text, spans)
            else:
                known_character += len(data[known_byte:begin].decode())
                known_byte = begin
                yield _Found(text, [_in_characters(data, begin, known_character, span) for span in spans])
            place = end
            if begin == end:
                place += 1
                while place < size and data[place] & 0xC0 == 0x80:
                    place += 1

    def _settled_spans(self, data: bytes, place: int) -> list[tuple[int, int]]:
        """The next match from a place, and its groups, where the length is to be settled first."""
        spans: list[tuple[int, int]]
        program = self._automaton(longest=self.mode == "long", captures=False)
        spans = program.Match(_ANYWHERE, data, place, len(data))
        begin, end = spans[0]
        if begin < 0:
            return spans
        if self.mode == "short":
            end = _shortest_end(program, data, begin, end)
        if not self.groups:
            return [(begin, end)]
        spans = self._automaton(longest=False, captures=True).Match(_WHOLE, data, begin, end)
        return spans

    # by Python's re

    def _find_backtracking(self, text: str, start: int) -> Iterator[Match]:
        length = len(text)
        while start <= length:
            found = self._settled(text, start)
            if found is None:
                return
            yield found
            start = found.end() + 1 if found.end() == found.start() else found.end()

    def _settled(self, text: str, start: int) -> re.Match[str] | None:
        found = self._search(text, start)
        if found is None or not self.mode:
            return found
        begin, end = found.span()
        fullmatch = self.compiled.fullmatch
        if self.mode == "long":
            limit = len(text) if self.width_max is None else min(len(text), begin + self.width_max)
            candidates = range(limit, end - 1, -1)
        else:
            candidates = range(begin, end + 1)
        for candidate in candidates:
            settled = fullmatch(text, begin, candidate)
            if settled is not None:
                return settled
        return found


def _characters_for_re(ways: int, source_characters: int) -> int:
    """How long a text may be so that `re` surely has done with it in a few milliseconds."""
    if source_characters > _SOURCE_CHARACTERS_MAX or ways > _SHORT_WAYS_MAX:
        return -1
    return sys.maxsize if ways <= _STEADY_WAYS_MAX else _SHORT_CHARACTERS


def _in_characters(data: bytes, begin: int, begin_character: int, span: tuple[int, int]) -> tuple[int, int]:
    """A span of bytes within the match that begins at `begin`, which is character `begin_character`."""
    start, end = span
    if start < 0:
        return span
    first = begin_character + len(data[begin:start].decode())
    return first, first + len(data[start:end].decode())


def _shortest_end(program: _re2.RE2, data: bytes, begin: int, end: int) -> int:
    """The end of the shortest match that begins at `begin`, where one ends at `end`: sought with doubled steps, then halved ones."""

    def matches(limit: int) -> bool:
        return bool(program.Match(_FROM_START, data, begin, limit)[0][0] >= 0)

    low, high = begin - 1, begin  # no match ends at `low`, or before it
    while high < end and not matches(high):
        low, high = high, min(end, begin + 2 * (high - begin) + 1)
    while high - low > 1:
        middle = (low + high) // 2
        if matches(middle):
            high = middle
        else:
            low = middle
    return high
