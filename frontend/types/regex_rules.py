r"""PostgreSQL's rules for the length of a match and for its division among groups (manual, 9.7.3.5).

`re` and RE2 take the first alternative that leads to a match. PostgreSQL decides from the outside in:

1. The whole match is the longest or the shortest, according to the pattern's greediness.
2. In a sequence, each part in turn takes the longest or shortest text that leaves a match for the rest. Adjacent parts
   without groups and without conflicting greediness count as one.
3. Of several alternatives, the first that matches exactly the given text is taken.
4. `x+` is `x*x`, with groups only in the last `x`. `x*` is divided from the left, by the greediness of `x`.

Each decision needs the positions at which a `Term` can end or begin. A finite automaton finds them in one pass, and its
states are built when they are first reached. It takes a back reference for any text that the group could match, so only
a back reference can make a division fail.

All of this is Python code, which can be preempted. Sessions share the states, which are stored only when complete.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Literal

from frontend.errors import SqlError

THREADS_MAX = 200_000
"""The size of one state, and of all cached states and transitions together, which then take about 30 MB."""

Span = tuple[int, int]
UNMATCHED = -1, -1


@dataclass(frozen=True, eq=False)
class Term:
    """A subexpression.

    Attributes:
        prefers: The greediness: "long", "short" or "".
        source, flags: The pattern of a character or constraint for `re`. A reference has only flags.
        low, high: The bounds of a repetition or reference. None means no limit.
        number: The number of a group, or of the group that a reference repeats.
        is_opaque: The groups inside capture nothing.
    """

    kind: Literal["character", "constraint", "sequence", "alternatives", "repetition", "group", "reference"]
    parts: tuple[Term, ...] = ()
    prefers: str = ""
    source: str = ""
    flags: int = 0
    low: int = 1
    high: int | None = 1
    number: int = 0
    is_opaque: bool = False

    @cached_property
    def pattern(self) -> re.Pattern[str]:
        return re.compile(self.source, self.flags)

    @cached_property
    def preferences(self) -> frozenset[str]:
        """Return all kinds of greediness that occur in the term."""
        return frozenset({self.prefers} - {""}).union(*[part.preferences for part in self.parts])

    @cached_property
    def groups(self) -> tuple[int, ...]:
        """Return the numbers of the groups that the term captures."""
        inner = () if self.is_opaque else tuple([number for part in self.parts for number in part.groups])
        return (self.number, *inner) if self.kind == "group" else inner

    @cached_property
    def refers_back(self) -> bool:
        return self.kind == "reference" or any(part.refers_back for part in self.parts)

    @cached_property
    def is_plain(self) -> bool:
        """Check whether it does not matter how the term matches a text."""
        return not (self.groups or self.refers_back)


def sequence(parts: Sequence[Term]) -> Term:
    """Return the concatenation of terms. Unless it is plain, it is a chain of (first part, rest) pairs."""
    runs: list[list[Term]] = [[]]
    preferences: frozenset[str] = frozenset()
    for part in parts:
        preferences |= part.preferences
        if part.is_plain and len(preferences) < 2:
            runs[-1].append(part)
        else:
            runs += [part], []
            preferences = frozenset()
    terms = [_joined(run) for run in runs if run]
    while len(terms) > 2:
        terms[-2:] = [_joined(terms[-2:])]
    return _joined(terms)


def _joined(parts: list[Term]) -> Term:
    prefers = next((part.prefers for part in parts if part.prefers), "")
    return parts[0] if len(parts) == 1 else Term("sequence", tuple(parts), prefers)


def repetition(atom: Term, low: int, high: int | None, prefers: str) -> Term:
    """Return a term that repeats `atom`."""
    if low and atom.groups and not atom.refers_back:
        before = Term("repetition", (atom,), prefers, low=low - 1, high=high and high - 1, is_opaque=True)
        return Term("sequence", (before, atom), prefers)
    return Term("repetition", (atom,), prefers, low=low, high=high)


def loosened(term: Term) -> Term:
    """Return a plain term that matches, at any position, every text that `term` can match."""
    if term.kind == "constraint":
        return Term("sequence")
    kind = "repetition" if term.kind in ("group", "reference") else term.kind
    parts = term.parts if term.kind == "reference" else tuple(map(loosened, term.parts))
    return replace(term, kind=kind, parts=parts, prefers="")


# ── the automaton ───────────────────────────────────────────────────────────────────────────────────────────────────

_Thread = tuple[Term, int, "_Thread"] | None
"""What remains to be matched: (a term, how many of its parts or rounds are done, what follows it), or nothing."""

_Outcomes = frozenset[tuple[Term, bool]]
"""Whether each of some constraints holds at the current position."""


class _State:
    """The threads at one position of the text.

    Attributes:
        waiting: (character term, what follows it) for each thread that needs a character.
        constraint: A constraint that must be tested before the other attributes are complete, or None.
        following: The next state for each outcome of that constraint, or else for each character.
    """

    __slots__ = ("accepts", "constraint", "following", "is_backward", "outcomes", "seeds", "size", "waiting")

    def __init__(self, seeds: frozenset[_Thread], outcomes: _Outcomes, is_backward: bool) -> None:
        self.seeds, self.outcomes, self.is_backward = seeds, outcomes, is_backward
        self.waiting: list[tuple[Term, _Thread]] = []
        self.constraint: Term | None = None
        self.following: dict[str | bool, _State] = {}
        seen, stack = set(seeds), list(seeds)
        while stack:
            if (thread := stack.pop()) is not None:
                found = set(self._advance(*thread)) - seen
                seen |= found
                stack += found
                if len(seen) > THREADS_MAX:
                    raise SqlError("2201B", "invalid regular expression: regular expression is too complex")
        self.accepts, self.size = None in seen, len(seen) + len(outcomes)

    def _advance(self, term: Term, done: int, rest: _Thread) -> Iterator[_Thread]:
        """Yield the threads that one thread becomes without reading a character."""
        if term.kind == "character":
            self.waiting.append((term, rest))  # Only the next character can move this thread.
        elif term.kind == "constraint":
            # A constraint that has failed ends the thread. If it has not been tested here, the state asks for that.
            if (term, True) in self.outcomes:
                yield rest
            elif (term, False) not in self.outcomes:
                self.constraint = term
        elif term.kind in ("alternatives", "group"):
            yield from [(part, 0, rest) for part in term.parts]
        elif term.kind == "sequence":
            # `done` counts the matched parts. A backward scan takes them from the end.
            place = ~done if self.is_backward else done
            yield rest if done == len(term.parts) else (term.parts[place], 0, (term, done + 1, rest))
        else:
            # A repetition may end once it has its minimum, and may go on until its maximum. Without a maximum, the
            # count stops at the minimum, so that the number of states stays finite.
            if done >= term.low:
                yield rest
            if done != term.high:
                yield term.parts[0], 0, (term, min(done + 1, term.high or term.low), rest)


class _Automaton:
    """The states of all patterns. They are discarded together when they exceed `THREADS_MAX`."""

    _STATE_SIZE = 8  # The fixed memory of a state, in threads

    def __init__(self) -> None:
        self._states: dict[object, _State] = {}
        self._size = 0

    def reach(self, term: Term, text: str, start: int, limit: int) -> Iterator[int]:
        """Yield the positions from `start` to `limit`, in either direction, up to which the term matches."""
        is_backward = limit < start
        step = -1 if is_backward else 1
        state = self._states.get((term, is_backward))
        if state is None:
            state = self._states[term, is_backward] = self._state(
                frozenset([(term, 0, None)]), frozenset(), is_backward
            )
        for place in range(start, limit + step, step):
            while state.constraint is not None:
                holds = state.constraint.pattern.match(text, place) is not None
                state = state.following.get(holds) or self._follow(state, holds)
            if state.accepts:
                yield place
            if place == limit or not state.waiting:
                return
            character = text[place - is_backward]
            state = state.following.get(character) or self._follow(state, character)

    def _follow(self, state: _State, event: str | bool) -> _State:
        if isinstance(event, str):
            seeds = frozenset([rest for term, rest in state.waiting if term.pattern.match(event)])
            found = self._state(seeds, frozenset(), state.is_backward)
        else:
            assert state.constraint is not None
            found = self._state(state.seeds, state.outcomes | {(state.constraint, event)}, state.is_backward)
        state.following[event] = found
        return found

    def _state(self, seeds: frozenset[_Thread], outcomes: _Outcomes, is_backward: bool) -> _State:
        self._size += 1
        if self._size > THREADS_MAX:
            old, self._states, self._size = list(self._states.values()), {}, 0
            for state in old:
                state.following.clear()  # The transitions are reference cycles.
        key = seeds, outcomes, is_backward
        if (found := self._states.get(key)) is None:
            found = self._states[key] = _State(*key)
            self._size += found.size + self._STATE_SIZE
        return found


_reach = _Automaton().reach


# ── dividing a match ────────────────────────────────────────────────────────────────────────────────────────────────


def ends(term: Term, text: str, begin: int, limit: int) -> Iterator[int]:
    """Iterate over the positions up to `limit` where a match from `begin` may end, the preferred one first."""
    found = _reach(term, text, begin, limit)
    return found if term.prefers == "short" else reversed(list(found))


def skips_end(term: Term, text: str, start: int) -> bool:
    """Check whether PostgreSQL misses an empty match at the end of the text, if there is no match before it.

    When a back reference fails, it resumes after the earliest end of a candidate, but only if a character is left.
    """
    earliest = len(text)
    for begin in range(start, len(text)):
        limit = earliest if begin <= earliest else len(text)
        earliest = next(_reach(term, text, begin, limit), limit)
    return earliest == len(text) - 1


def divide(term: Term, text: str, begin: int, end: int, spans: list[Span]) -> bool:
    """Set the spans of a term's groups, which are indexed by group number. `end` must be one of its `ends`.

    Return False, and leave those groups unmatched, if a back reference does not match.
    """
    if term.is_plain:
        return True
    if term.kind == "group":
        spans[term.number] = begin, end
        is_match = divide(term.parts[0], text, begin, end, spans)
    elif term.kind == "sequence":
        is_match = _divide_pair(term, text, begin, end, spans)
    elif term.kind == "alternatives":
        fitting = (part for part in term.parts if end in _reach(part, text, begin, end))
        is_match = any(divide(part, text, begin, end, spans) for part in fitting)
    elif term.kind == "repetition":
        is_match = _divide_rounds(term, text, begin, end, spans)
    else:
        is_match = _repeats_group(term, text, begin, end, spans[term.number])
    if not is_match:
        _unset(term, spans)
    return is_match


def _unset(term: Term, spans: list[Span]) -> None:
    for number in term.groups:
        spans[number] = UNMATCHED


def _divide_pair(term: Term, text: str, begin: int, end: int, spans: list[Span]) -> bool:
    first, rest = term.parts
    middles = list(_reach(first, text, begin, end))
    if len(middles) > 1:
        starts = set(_reach(rest, text, end, middles[0]))
        middles = [middle for middle in middles if middle in starts]
    for middle in middles if first.prefers == "short" else reversed(middles):
        if divide(first, text, begin, middle, spans) and divide(rest, text, middle, end, spans):
            return True
        _unset(first, spans)
    return False


def _divide_rounds(term: Term, text: str, begin: int, end: int, spans: list[Span]) -> bool:
    """Search depth first for the rounds of a repetition. A round is empty only if the lower bound requires that."""
    (atom,), low = term.parts, max(term.low, 1)
    may_skip = begin == end and not term.low
    if may_skip and atom.prefers == "short":
        return True
    stack, tried = [(begin, ends(atom, text, begin, end))], set()
    while stack:
        (start, stops), count = stack[-1], len(stack)
        if (stop := next(stops, None)) is None:
            stack.pop()
            continue
        progress = stop, min(count, term.high or low)
        if stop == end:
            is_allowed = count >= low
        else:
            is_allowed = count != term.high and (stop > start or low - count >= end - stop)
        if not is_allowed or progress in tried:
            continue
        if stop == end or atom.refers_back:
            _unset(atom, spans)
            if not divide(atom, text, start, stop, spans):
                continue
            if stop == end:
                return True
        tried.add(progress)
        stack.append((stop, ends(atom, text, stop, end)))
    return may_skip


def _repeats_group(term: Term, text: str, begin: int, end: int, span: Span) -> bool:
    if span[0] == span[1]:
        return span != UNMATCHED and begin == end
    count, remainder = divmod(end - begin, span[1] - span[0])
    if remainder or not term.low <= count <= (term.high or count):
        return False
    found, wanted = text[begin:end], text[span[0] : span[1]] * count
    if term.flags & re.IGNORECASE:
        return re.fullmatch(r"([^\0]*)\0\1", f"{wanted}\0{found}", term.flags) is not None
    return found == wanted
