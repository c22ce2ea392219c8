r"""Translation of PostgreSQL's advanced regular expressions (AREs; manual, 9.7.3) for Python's `re` and RE2.

    pattern, flags ─▶ parse (a tree) ─▶ source ─▶ Expression, cached by (pattern, flags)

* **Syntax.** A custom parser reads the ARE syntax (classes, \m \M \y, embedded options, expanded syntax, bounds) and
  emits a pattern that both engines accept. Classes are written out as ranges of the collation's characters, and
  case-insensitive matching as both cases. A Unicode class has hundreds of ranges, so a pattern is first compiled for
  ASCII texts, and again when it meets another text.
* **Match selection.** PostgreSQL picks the longest match at the leftmost start, or the shortest if the first quantifier
  is non-greedy, whereas the engines pick the first alternative that succeeds. The parser detects patterns where this
  can differ: alternatives that may start with the same character, a mix of greedy and non-greedy quantifiers, or a
  choice between strings together with another choice, as in `.?(ab)*`. Unless the next character decides every choice,
  such a pattern is also translated for `regex_rules`.
* **Running time.** RE2 uses finite automata, as PostgreSQL does. It lacks back references and look-around, so such
  patterns go to `re`, which backtracks and can take arbitrarily long. `re` can be interrupted, and the caller is
  responsible for doing so.
"""

from __future__ import annotations

import re
import sys
from dataclasses import dataclass, field, replace
from functools import lru_cache, partial

from frontend.errors import SqlError, unsupported
from frontend.evaluation.large_values import text_cache
from frontend.types.character_types import ASCII, NAMED, CharacterType, Ranges
from frontend.types.integers import saturating_int
from frontend.types.regex_engine import END, UNBOUNDED_WAYS, WAYS_MAX, Expression, linear, python_source
from frontend.types.regex_rules import Term, loosened, repetition, sequence

REPEAT_MAX = 255
_WORD_BEGINS = "(?<![a-zA-Z0-9_])(?=[a-zA-Z0-9_])"
_WORD_ENDS = "(?<=[a-zA-Z0-9_])(?![a-zA-Z0-9_])"
_NO_BOUNDARY = (
    # RE2's \B would also match inside a multibyte character.
    "(?:(?<=[a-zA-Z0-9_])(?=[a-zA-Z0-9_])|(?<![a-zA-Z0-9_])(?![a-zA-Z0-9_]))"
)
OTHER = 128  # Represents all non-ASCII characters in a character set.
EVERYTHING = frozenset(range(129))
WORD = frozenset(code for code in range(128) if chr(code).isalnum() or chr(code) == "_")
NEWLINE = frozenset({10})

_CLASSES: dict[str, frozenset[int]] = {
    "alpha": frozenset(code for code in range(128) if chr(code).isalpha()),
    "digit": frozenset(range(48, 58)),
    "alnum": frozenset(code for code in range(128) if chr(code).isalnum()),
    "upper": frozenset(range(65, 91)),
    "lower": frozenset(range(97, 123)),
    "space": frozenset({9, 10, 11, 12, 13, 32}),
    "blank": frozenset({9, 32}),
    "punct": frozenset(code for code in range(33, 127) if not chr(code).isalnum()),
    "print": frozenset(range(32, 127)),
    "graph": frozenset(range(33, 127)),
    "cntrl": frozenset({*range(32), 127}),
    "xdigit": frozenset(map(ord, "0123456789abcdefABCDEF")),
    "word": WORD,
    "ascii": frozenset(range(128)),
}
_CLASS_SOURCE: dict[str, str] = {
    "alpha": "a-zA-Z",
    "digit": "0-9",
    "alnum": "a-zA-Z0-9",
    "upper": "A-Z",
    "lower": "a-z",
    "space": r"\t-\r ",
    "blank": r"\t ",
    "punct": r"!-/:-@\[-`{-~",
    "print": " -~",
    "graph": "!-~",
    "cntrl": r"\x00-\x1f\x7f",
    "xdigit": "0-9a-fA-F",
    "word": "a-zA-Z0-9_",
    "ascii": r"\x00-\x7f",
}
# The complement of each class, for use inside a bracket expression.
_COMPLEMENT_SOURCE = {
    "digit": r"\x00-/:-" + chr(sys.maxunicode),
    "space": r"\x00-\x08\x0e-\x1f!-" + chr(sys.maxunicode),
    "word": r"\x00-/:-@\[-\^`{-" + chr(sys.maxunicode),
}
_CLASS_ESCAPES = {"d": "digit", "s": "space", "w": "word"}
_CHARACTER_ESCAPES = {"a": 7, "b": 8, "e": 27, "f": 12, "n": 10, "r": 13, "t": 9, "v": 11, "B": 92}
_COLLATING_NAMES = {
    "NUL": 0, "SOH": 1, "STX": 2, "ETX": 3, "EOT": 4, "ENQ": 5, "ACK": 6, "BEL": 7, "alert": 7, "BS": 8, "backspace": 8,
    "HT": 9, "tab": 9, "LF": 10, "newline": 10, "VT": 11, "vertical-tab": 11, "FF": 12, "form-feed": 12, "CR": 13,
    "carriage-return": 13, "space": 32, "exclamation-mark": 33, "quotation-mark": 34, "number-sign": 35,
    "dollar-sign": 36, "percent-sign": 37, "ampersand": 38, "apostrophe": 39, "left-parenthesis": 40,
    "right-parenthesis": 41, "asterisk": 42, "plus-sign": 43, "comma": 44, "hyphen": 45, "hyphen-minus": 45,
    "period": 46, "full-stop": 46, "slash": 47, "solidus": 47, "zero": 48, "one": 49, "two": 50, "three": 51,
    "four": 52, "five": 53, "six": 54, "seven": 55, "eight": 56, "nine": 57, "colon": 58, "semicolon": 59,
    "less-than-sign": 60, "equals-sign": 61,
    "greater-than-sign": 62, "question-mark": 63, "commercial-at": 64, "left-square-bracket": 91, "backslash": 92,
    "reverse-solidus": 92, "right-square-bracket": 93, "circumflex": 94, "circumflex-accent": 94, "underscore": 95,
    "low-line": 95, "grave-accent": 96, "left-brace": 123, "left-curly-bracket": 123, "vertical-line": 124,
    "right-brace": 125, "right-curly-bracket": 125, "tilde": 126, "DEL": 127,
}  # fmt: skip


_COUNT = re.compile(r"\{([0-9]+)(,([0-9]*))?")


def invalid(reason: str) -> SqlError:
    """Build the 2201B error for an invalid pattern. `reason` uses PostgreSQL's wording."""
    return SqlError("2201B", f"invalid regular expression: {reason}")


@dataclass(frozen=True, slots=True)
class Flags:
    """Matching options.

    Attributes:
        newline_any: `.` and negated bracket expressions do not match a newline.
        newline_anchors: `^` and `$` also match at the start and end of each line.
        ctype: The case mapping and the classes of the collation.
        beyond_ascii: The classes include their non-ASCII members.
    """

    ignore_case: bool = False
    newline_any: bool = False
    newline_anchors: bool = False
    expanded: bool = False
    literal: bool = False
    ctype: CharacterType = ASCII
    beyond_ascii: bool = False


DEFAULT_FLAGS = Flags()


# ── the tree ────────────────────────────────────────────────────────────────────────────────────────────────────────


@dataclass(slots=True)
class Node:
    """A parsed subexpression: its translated source and the known properties of its matches.

    Attributes:
        kind: "piece" (a leaf); "sequence" or "alternatives" (of `parts`); "group" or "repetition" (of the only part);
            or "reference" (back to the only part).
        first: The characters that a match can start with. OTHER represents all non-ASCII characters.
        nullable: Whether the node can match the empty string.
        prefers: PostgreSQL's greediness attribute: "long", "short" or "" (no preference).
        single: The character set if the node matches exactly one character, otherwise None.
        last: The characters that a match can end with.
        ways: The number of ways in which `re` can try to match the node from one position. An unbounded
            repetition counts as UNBOUNDED_WAYS.
        ways_at_end: Like `ways`, but for the case that nothing after the node can fail.
        capture: The group number if the node is a capturing group, otherwise 0.
        set_source: The contents of a bracket expression equivalent to `single`, or "" if there is none.
        low, high: The bounds of a repetition. None means no limit.
    """

    source: str
    first: frozenset[int] = frozenset()
    nullable: bool = True
    prefers: str = ""
    single: frozenset[int] | None = None
    parts: list[Node] = field(default_factory=list)
    last: frozenset[int] = frozenset()
    ways: int = 1
    ways_at_end: int = 1
    capture: int = 0
    set_source: str = ""
    kind: str = "piece"
    low: int = 1
    high: int | None = 1


_LITERAL_SPECIAL = frozenset("\\.^$*+?{}[]|()-&~# \t\n\r\v\f")


def _escape(character: str) -> str:
    if character == "\0":
        return r"\x00"
    return "\\" + character if character in _LITERAL_SPECIAL else character


def _both_cases(character: str, flags: Flags) -> str:
    """Return a letter and its other cases if case is ignored, otherwise ""."""
    others = flags.ctype.other_cases(ord(character), ord(character)) if flags.ignore_case else ""
    return "".join(dict.fromkeys(others + character)) if others else ""


def _codes(characters: str) -> frozenset[int]:
    return frozenset([min(ord(character), OTHER) for character in characters])


@lru_cache(maxsize=256)
def _class_of(members: Ranges, last: int, negated: bool) -> tuple[frozenset[int], str]:
    """Return (character set, source inside brackets) for the members up to code point `last`, or all the others."""
    ranges = [(low, min(high, last)) for low, high in members if low <= last]
    if negated:
        gaps = zip([-1, *[high for _, high in ranges]], [*[low for low, _ in ranges], sys.maxunicode + 1], strict=True)
        ranges = [(before + 1, after - 1) for before, after in gaps if after - before > 1]
    codes = frozenset([code for low, high in ranges for code in range(min(low, OTHER), min(high, OTHER) + 1)])
    return codes, "".join([f"{_escape_in_set(low)}-{_escape_in_set(high)}" for low, high in ranges])


def _escape_in_set(code: int) -> str:
    character = chr(code)
    if character == "\0":
        return r"\x00"
    return "\\" + character if character in "\\]^-[&~|" else character


class _Parser:
    def __init__(self, pattern: str, flags: Flags) -> None:
        self.text = pattern
        self.place = 0
        self.flags = flags
        self.groups_opened = 0
        self.groups_closed: dict[int, Node] = {}
        self.overlapping_branches = False
        self.choice_count = 0  # alternations and repetitions
        self.chooses_strings = False  # one of them is not about single characters
        self.saw_short = False
        self.saw_long = False
        self.lookarounds = 0  # The number of look-around groups currently open.
        self.regular = True  # No construct so far needs more than a finite automaton.
        self.refers_back = False
        self.depends_on_alphabet = False  # The translation differs with `Flags.beyond_ascii`.

    # characters

    def peek(self, length: int = 1) -> str:
        return self.text[self.place : self.place + length]

    def at_end(self) -> bool:
        return self.place >= len(self.text)

    def skip_ignored(self) -> None:
        """Skip comments and, in expanded syntax, whitespace."""
        while True:
            if self.flags.expanded and not self.at_end():
                if self.text[self.place] in " \t\n\r\v\f":
                    self.place += 1
                    continue
                if self.text[self.place] == "#":
                    end = self.text.find("\n", self.place)
                    self.place = len(self.text) if end < 0 else end + 1
                    continue
            if self.peek(3) == "(?#":
                end = self.text.find(")", self.place)
                self.place = len(self.text) if end < 0 else end + 1
                continue
            return

    # nodes

    def one_of(self, characters: frozenset[int], source: str) -> Node:
        if self.flags.ignore_case:
            characters = frozenset(
                folded
                for code in characters
                for folded in ((code,) if code >= 128 else (ord(chr(code).lower()), ord(chr(code).upper())))
            )
        return Node(source, characters, False, single=characters, last=characters)

    def literal(self, character: str) -> Node:
        code = ord(character)
        both = _both_cases(character, self.flags)
        node = self.one_of(_codes(both + character), f"[{both}]" if both else _escape(character))
        node.set_source = both or _escape_in_set(code)
        return node

    def members(self, name: str, *, negated: bool = False) -> tuple[frozenset[int], str]:
        """Return (character set, source inside brackets) of a class or of its complement."""
        members = self.flags.ctype.members(name)
        if members is not None:
            self.depends_on_alphabet = True
            return _class_of(members, sys.maxunicode if self.flags.beyond_ascii else OTHER - 1, negated)
        if negated:
            return EVERYTHING - _CLASSES[name], _COMPLEMENT_SOURCE[name]
        return _CLASSES[name], _CLASS_SOURCE[name]

    def from_class(self, name: str) -> Node:
        characters, source = self.members(name)
        node = self.one_of(characters, f"[{source}]")
        node.set_source = source
        return node

    def complement_of_class(self, name: str) -> Node:
        characters, source = self.members(name)
        return self.one_of(EVERYTHING - (characters - {OTHER}), f"[^{source}]")

    def anything(self) -> Node:
        if self.flags.newline_any:
            return self.one_of(EVERYTHING - NEWLINE, r"[^\n]")
        return self.one_of(EVERYTHING, r"[\s\S]")

    # grammar

    def alternatives(self, closing: bool) -> Node:
        """Parse branches that are separated by `|`."""
        branches = [self.branch(closing)]
        while self.peek() == "|":
            self.place += 1
            branches.append(self.branch(closing))
        if len(branches) == 1:
            return branches[0]
        self.saw_long = True  # In PostgreSQL, an alternation always prefers the longest match.

        # Single characters merge into one set, which leaves the engines no choice: a|[bc] becomes [abc].
        if all(branch.set_source for branch in branches):
            characters = frozenset().union(*(branch.first for branch in branches))
            inside = "".join(branch.set_source for branch in branches)
            return Node(f"[{inside}]", characters, False, "long", single=characters, set_source=inside, last=characters)

        # If the next character does not decide the branch, the engines may take another one than PostgreSQL would.
        seen: set[int] = set()
        overlaps = False
        for branch in branches:
            overlaps = overlaps or branch.nullable or bool(seen & branch.first)
            seen |= branch.first
        self.overlapping_branches = self.overlapping_branches or overlaps
        self.choice_count += 1
        self.chooses_strings = True

        def ways(each: list[int]) -> int:
            # `re` may try all of the branches that overlap, but otherwise gets beyond the first character of only one.
            return min(WAYS_MAX, sum(each)) if overlaps else max(each)

        return Node(
            "|".join(branch.source for branch in branches),
            frozenset(seen),
            any(branch.nullable for branch in branches),
            "long",
            parts=branches,
            kind="alternatives",
            last=frozenset().union(*(branch.last for branch in branches)),
            ways=ways([branch.ways for branch in branches]),
            ways_at_end=ways([branch.ways_at_end for branch in branches]),
        )

    def branch(self, closing: bool) -> Node:
        parts: list[Node] = []
        self.skip_ignored()
        while not self.at_end() and self.peek() != "|":
            if self.peek() == ")":
                if closing:
                    break
                raise invalid("parentheses () not balanced")
            parts.append(self.quantified())
            self.skip_ignored()
        if len(parts) == 1:
            return parts[0]
        first, nullable = _beginnings(parts)
        last, _ = _beginnings([_reversed(part) for part in reversed(parts)])
        ways = ways_at_end = 1
        for part in parts:
            ways_at_end = min(WAYS_MAX, ways * part.ways_at_end)
            ways = min(WAYS_MAX, ways * part.ways)
        prefers = next((part.prefers for part in parts if part.prefers), "")
        return Node(
            _joined(parts),
            first,
            nullable,
            prefers,
            parts=parts,
            kind="sequence",
            last=last,
            ways=ways,
            ways_at_end=ways_at_end,
        )

    def quantified(self) -> Node:
        if self.peek() in ("*", "+", "?"):
            raise invalid("quantifier operand invalid")
        if _COUNT.match(self.text, self.place):
            raise invalid("quantifier operand invalid")
        atom, is_constraint = self.atom()
        self.skip_ignored()
        bounds = self.bounds()
        if bounds is None:
            return atom
        low, high, source = bounds
        if is_constraint:
            raise invalid("quantifier operand invalid")
        short = self.peek() == "?"
        if short:
            self.place += 1
        self.skip_ignored()
        if self.peek() in ("*", "+", "?") or _COUNT.match(self.text, self.place):
            raise invalid("quantifier operand invalid")
        fixed = low == high and source.startswith("{") and "," not in source
        # PostgreSQL ignores {1,1} at the end of a branch, after a group that has no greediness of its own.
        if fixed or (low == high == 1 and atom.capture and not atom.prefers and self.peek() in ("", "|", ")")):
            prefers = atom.prefers
        else:
            prefers = "short" if short else "long"
            if short:
                self.saw_short = True
            else:
                self.saw_long = True
        if high == 0:
            self.overlapping_branches |= atom.kind == "group"  # `re` lets `\1*` match although the group has not.
            return Node(f"(?:{atom.source}){{0}}", kind="sequence")
        ways = _ways_of_repetition(atom, low, high)
        self.choice_count += not fixed or atom.single is None  # A fixed count repeats the choices inside a group.
        self.chooses_strings |= not fixed and (atom.single is None or atom.kind == "group")
        self.overlapping_branches |= atom.nullable  # An empty round is an alternative to none.
        return Node(
            f"{atom.source}{source}{'?' if short and not fixed else ''}",
            atom.first,
            atom.nullable or low == 0,
            prefers,
            parts=[atom],
            kind="repetition",
            low=low,
            high=high,
            last=atom.last,
            ways=ways,
            ways_at_end=1 if atom.single is not None else ways,
        )

    def bounds(self) -> tuple[int, int | None, str] | None:
        """Parse a quantifier into (minimum, maximum or None, source). Return None if none comes next."""
        character = self.peek()
        if character == "*":
            self.place += 1
            return 0, None, "*"
        if character == "+":
            self.place += 1
            return 1, None, "+"
        if character == "?":
            self.place += 1
            return 0, 1, "?"

        # A brace starts a bound only if a digit follows it.
        found = _COUNT.match(self.text, self.place)
        if found is None:
            return None
        self.place = found.end()
        if self.peek() != "}":
            raise invalid("braces {} not balanced" if self.at_end() else "invalid repetition count(s)")
        self.place += 1
        low = saturating_int(found[1])
        if found[2] is None:  # {m}
            high, source = low, f"{{{low}}}"
        elif found[3]:  # {m,n}
            high = saturating_int(found[3])
            source = f"{{{low},{high}}}"
        else:  # {m,}
            high, source = None, f"{{{low},}}"
        if low > REPEAT_MAX or (high is not None and (high > REPEAT_MAX or high < low)):
            raise invalid("invalid repetition count(s)")
        return low, high, source

    def atom(self) -> tuple[Node, bool]:
        """Parse one atom and return (node, whether it is a constraint). A constraint cannot be quantified."""
        character = self.peek()
        if character == "(":
            return self.parenthesis()

        self.place += 1
        if character == "[":
            # [[:<:]] and [[:>:]] look like bracket expressions, but are other spellings of \m and \M.
            if self.text.startswith("[:<:]]", self.place):
                self.place += 6
                return self.boundary(_WORD_BEGINS)
            if self.text.startswith("[:>:]]", self.place):
                self.place += 6
                return self.boundary(_WORD_ENDS)
            return self.bracket(), False
        if character == ".":
            return self.anything(), False

        # The engines' own `$` is not used at the end of the text, because in `re` it also matches before a final
        # newline.
        if character == "^":
            return Node("(?m:^)" if self.flags.newline_anchors else r"\A"), True
        if character == "$":
            return Node("(?m:$)" if self.flags.newline_anchors else END), True

        if character == "\\":
            return self.escape()
        return self.literal(character), False

    def boundary(self, source: str) -> tuple[Node, bool]:
        """Return the constraint for a kind of word boundary. `source` is its translation for ASCII texts."""
        _, word = self.members("word")
        if self.flags.beyond_ascii:
            self.regular = False
            source = source.replace(r"\b", f"(?:{_WORD_BEGINS}|{_WORD_ENDS})").replace(_CLASS_SOURCE["word"], word)
        return Node(source), True

    def parenthesis(self) -> tuple[Node, bool]:
        for opening in ("(?:", "(?=", "(?!", "(?<=", "(?<!"):
            if self.text.startswith(opening, self.place):
                self.place += len(opening)
                inner = self.closed(opening != "(?:")
                if opening == "(?:":
                    return self.wrapped("(?:", inner), False
                self.regular = False
                if opening.startswith("(?<"):
                    return Node(_lookbehind(opening, inner)), True
                return Node(f"{opening}{inner.source})"), True
        if self.peek(2) == "(?":
            raise invalid("quantifier operand invalid")
        self.place += 1
        if self.lookarounds:  # Parentheses do not capture there.
            return self.wrapped("(?:", self.closed(False)), False
        self.groups_opened += 1
        number = self.groups_opened
        inner = self.closed(False)
        group = self.groups_closed[number] = self.wrapped("(", inner)
        group.capture = number
        return group, False

    def closed(self, lookaround: bool) -> Node:
        before = self.saw_long, self.saw_short, self.overlapping_branches
        self.lookarounds += lookaround
        inner = self.alternatives(closing=True)
        self.lookarounds -= lookaround
        if self.peek() != ")":
            raise invalid("parentheses () not balanced")
        self.place += 1
        if lookaround:  # The contents of a look-around do not affect match selection.
            self.saw_long, self.saw_short, self.overlapping_branches = before
        return inner

    def wrapped(self, opening: str, inner: Node) -> Node:
        return Node(
            f"{opening}{inner.source})",
            inner.first,
            inner.nullable,
            inner.prefers,
            inner.single,
            [inner],
            set_source=inner.set_source if opening == "(?:" else "",
            kind="group",
            last=inner.last,
            ways=inner.ways,
            ways_at_end=inner.ways_at_end,
        )

    def escape(self) -> tuple[Node, bool]:
        """Parse what follows a backslash, and return (node, whether it is a constraint)."""
        if self.at_end():
            raise invalid("invalid escape \\ sequence")
        character = self.text[self.place]
        self.place += 1
        if not character.isascii() or not character.isalnum():
            return self.literal(character), False

        # The class shorthands are \d, \s and \w, and their complements in upper case.
        if character in _CLASS_ESCAPES:
            return self.from_class(_CLASS_ESCAPES[character]), False
        if character.lower() in _CLASS_ESCAPES:
            return self.complement_of_class(_CLASS_ESCAPES[character.lower()]), False

        # The constraints match at the ends of the text (\A, \Z), at the ends of a word (\m, \M, \y) or elsewhere (\Y).
        if character == "A":
            return Node(r"\A"), True
        if character == "Z":
            return Node(END), True
        if character == "m":
            return self.boundary(_WORD_BEGINS)
        if character == "M":
            return self.boundary(_WORD_ENDS)
        if character == "y":
            return self.boundary(r"\b")
        if character == "Y":
            return self.boundary(_NO_BOUNDARY)

        # A single digit is always a back reference. Several digits are one only if that many groups have been opened,
        # and otherwise an octal character code.
        if character in "123456789":
            end = self.place
            while end < len(self.text) and self.text[end].isdigit() and self.text[end].isascii():
                end += 1
            number = saturating_int(self.text[self.place - 1 : end])
            if end == self.place or number <= self.groups_opened:
                self.place = end
                if number not in self.groups_closed or self.lookarounds:
                    raise invalid("invalid backreference number")
                self.regular = False
                self.refers_back = self.chooses_strings = True
                group, source = self.groups_closed[number], f"(?:\\{number})"
                return Node(source, EVERYTHING, group.nullable, parts=[group], last=EVERYTHING, kind="reference"), False

        # Any other escape stands for one character, as it does in a bracket expression.
        self.place -= 1
        return self.literal(chr(self.character_escape())), False

    def character_escape(self) -> int:
        """Consume the escape at `place`, just after its backslash, and return the code point that it denotes."""
        character = self.text[self.place]
        self.place += 1
        if character in _CHARACTER_ESCAPES:
            return _CHARACTER_ESCAPES[character]
        if character == "c":
            if self.at_end():
                raise invalid("invalid escape \\ sequence")
            self.place += 1
            return ord(self.text[self.place - 1]) & 0o37
        if character in "uUx":
            limit = {"u": 4, "U": 8, "x": 255}[character]
            found = re.compile(r"[0-9a-fA-F]+").match(self.text, self.place, self.place + limit)
            if found is None or (character != "x" and len(found[0]) != limit):
                raise invalid("invalid escape \\ sequence")
            self.place = found.end()
            code = int(found[0], 16)
            if code > 0x10FFFF:
                raise invalid("invalid escape \\ sequence")
            return code
        if character in "01234567":
            found = re.compile(r"[0-7]{1,3}").match(self.text, self.place - 1)
            assert found is not None
            self.place = found.end()
            return int(found[0], 8)
        raise invalid("invalid escape \\ sequence")

    # bracket expressions

    def bracket(self) -> Node:
        """Parse a bracket expression after its opening bracket."""
        negated = self.peek() == "^"
        if negated:
            self.place += 1

        # A closing bracket in the first position is an ordinary member.
        characters: set[int] = set()
        source = ""
        is_first = True
        while is_first or self.peek() != "]":
            if self.at_end():
                raise invalid("brackets [] not balanced")
            is_first = False
            members, inside = self.bracket_class() or self.bracket_range()
            characters |= members
            source += inside
        self.place += 1

        if not negated:
            node = self.one_of(frozenset(characters), f"[{source}]")
            node.set_source = source
            return node

        # OTHER stands for all non-ASCII characters, of which some may be outside the set even if others are in it.
        outside = EVERYTHING - (frozenset(characters) - {OTHER})
        if self.flags.newline_any:
            outside -= NEWLINE
            source += r"\n"
        return self.one_of(outside, f"[^{source}]")

    def bracket_class(self) -> tuple[frozenset[int], str] | None:
        """Parse a named class or a class shorthand into (characters, source). Return None if neither comes next."""
        if self.peek(2) == "[:":
            name = self.bracketed_name(":")
            if name not in _CLASSES:
                raise invalid("invalid character class")
            if self.flags.ignore_case and name in ("upper", "lower"):
                name = "alpha"
            return self.members(name)
        if self.peek() == "\\" and self.peek(2)[1:] in ("d", "s", "w", "D", "S", "W"):
            letter = self.peek(2)[1:]
            self.place += 2
            return self.members(_CLASS_ESCAPES[letter.lower()], negated=letter.isupper())
        return None

    def bracket_range(self) -> tuple[frozenset[int], str]:
        """Parse one character or a range in a bracket expression into (characters, source)."""
        low = high = self.bracket_element()
        if self.peek() == "-" and self.peek(2) not in ("-]", "-"):  # A hyphen in the last position is a member.
            self.place += 1
            high = self.bracket_element()
            if high < low:
                raise invalid("invalid character range")

        characters = set(range(low, min(high, OTHER) + 1))
        if high >= 128:
            characters.add(OTHER)
        source = _escape_in_set(low) + (f"-{_escape_in_set(high)}" if high != low else "")
        if self.flags.ignore_case:
            others = self.flags.ctype.other_cases(low, high)
            characters |= _codes(others)
            source += others
        return frozenset(characters), source

    def bracketed_name(self, kind: str) -> str:
        end = self.text.find(kind + "]", self.place + 2)
        if end < 0:
            raise invalid("brackets [] not balanced")
        name = self.text[self.place + 2 : end]
        self.place = end + 2
        return name

    def bracket_element(self) -> int:
        if self.at_end():
            raise invalid("brackets [] not balanced")
        if self.peek(2) in ("[.", "[="):
            name = self.bracketed_name(self.peek(2)[1])
            if len(name) == 1:
                return ord(name)
            if name not in _COLLATING_NAMES:
                raise invalid("invalid collating element")
            return _COLLATING_NAMES[name]
        if self.peek() == "[" and self.peek(2) == "[:":
            raise invalid("invalid character range")
        character = self.text[self.place]
        self.place += 1
        if character != "\\":
            return ord(character)
        if self.at_end():
            raise invalid("invalid escape \\ sequence")
        character = self.text[self.place]
        if not character.isascii() or not character.isalnum():
            self.place += 1
            return ord(character)
        return self.character_escape()


def _lookbehind(opening: str, inner: Node) -> str:
    """Return the source of a look-behind. Raises 0A000 for a variable width, which `re` does not support."""
    source = f"{opening}{inner.source})"
    try:
        re.compile(python_source(source), re.ASCII)
    except re.error as error:
        if "look-behind" in str(error):
            raise unsupported("a look-behind of variable width in a regular expression") from None
    return source


def _beginnings(parts: list[Node]) -> tuple[frozenset[int], bool]:
    """Return (the characters that a sequence can start with, whether it can match the empty string)."""
    first: frozenset[int] = frozenset()
    for part in parts:
        first |= part.first
        if not part.nullable:
            return first, False
    return first, True


def _reversed(node: Node) -> Node:
    return Node("", node.last, node.nullable)


def _joined(parts: list[Node]) -> str:
    r"""Concatenate the sources of a sequence.

    \m before a word character and \M after one are rewritten to the plain word boundary \b, which RE2 supports.
    """
    sources = [part.source for part in parts]
    for place, part in enumerate(parts):
        if part.source == _WORD_BEGINS and place + 1 < len(parts):
            adjacent = parts[place + 1]
            if not adjacent.nullable and adjacent.first <= WORD:
                sources[place] = r"\b"
        elif part.source == _WORD_ENDS and place:
            adjacent = parts[place - 1]
            if not adjacent.nullable and adjacent.last <= WORD:
                sources[place] = r"\b"
    return "".join(sources)


def _ways_of_repetition(atom: Node, low: int, high: int | None) -> int:
    if high is None:
        return UNBOUNDED_WAYS if atom.ways == 1 else WAYS_MAX
    return min(WAYS_MAX, (high - low + 1) * atom.ways ** min(high, 30))


def _is_deterministic(node: Node, following: frozenset[int], *, is_repeated: bool = False) -> bool:
    """Check that the next character decides every choice, and that no group can keep the text of an earlier round.

    Args:
        following: The characters that can come after the node.
    """
    parts = node.parts
    if node.kind == "reference" or (node.capture and is_repeated):
        return False

    # The next character must tell another round from the end of the repetition. A round can be followed by another.
    if node.kind == "repetition":
        if parts[0].nullable or (node.low != node.high and node.first & following):
            return False
        if node.high != 1:
            following, is_repeated = following | node.first, True

    # Each character may start only one branch. If one starts several, their sizes add up to more than their union.
    if node.kind == "alternatives" and (node.nullable or sum(len(part.first) for part in parts) > len(node.first)):
        return False

    # A sequence is walked backward, to collect the characters that can follow each part.
    for part in reversed(parts):
        if not _is_deterministic(part, following, is_repeated=is_repeated):
            return False
        if node.kind == "sequence":
            following = following | part.first if part.nullable else part.first
    return True


def _term(node: Node, flags: int, references: dict[int, Term]) -> Term:
    """Translate a node for `regex_rules`. `flags` are those of `re`, and `references` is a cache by group number."""
    if node.kind == "piece":
        source = python_source(node.source)
        return Term("constraint" if node.single is None else "character", (), node.prefers, source, flags)
    if node.kind == "reference":
        if (number := node.parts[0].capture) not in references:
            group = loosened(_term(node.parts[0], flags, references))
            references[number] = Term("reference", (group,), flags=flags, number=number)
        return references[number]
    parts = tuple([_term(part, flags, references) for part in node.parts])
    if node.kind == "repetition":
        if node.parts[0].kind == "reference":
            return replace(parts[0], low=node.low, high=node.high, prefers=node.prefers)
        return repetition(parts[0], node.low, node.high, node.prefers)
    if node.kind == "alternatives":
        return Term("alternatives", parts, node.prefers)
    return Term("group", parts, node.prefers, number=node.capture) if node.capture else sequence(parts)


# ── options and compilation ─────────────────────────────────────────────────────────────────────────────────────────


_DIRECTOR = re.compile(r"\(\?([a-zA-Z]+)\)")


def _embedded(pattern: str, flags: Flags) -> tuple[str, Flags]:
    """Strip a leading `***:` or `***=` director and embedded options, and return (pattern, updated flags)."""
    if pattern.startswith("***="):
        return pattern[4:], Flags(flags.ignore_case, literal=True, ctype=flags.ctype)
    if pattern.startswith("***:"):
        pattern = pattern[4:]
    elif pattern.startswith("***"):
        raise invalid("quantifier operand invalid")
    found = _DIRECTOR.match(pattern)
    if found is None:
        return pattern, flags
    try:
        return pattern[found.end() :], apply_options(flags, found[1])
    except SqlError as error:
        if error.sqlstate == "22023":
            raise invalid("invalid embedded option") from None
        raise


def apply_options(flags: Flags, letters: str) -> Flags:
    """Return `flags` modified by option letters (PostgreSQL manual, table 9.24).

    The caller must handle and remove "g". Raises 22023 for an unknown letter, and 0A000 for "b" and "e".
    """
    ignore_case, newline_any, newline_anchors = flags.ignore_case, flags.newline_any, flags.newline_anchors
    expanded, literal = flags.expanded, flags.literal
    for place, letter in enumerate(letters):
        if letter == "i":
            ignore_case = True
        elif letter == "c":
            ignore_case = False
        elif letter in "mn":
            newline_any = newline_anchors = True
        elif letter == "p":
            newline_any, newline_anchors = True, False
        elif letter == "w":
            newline_any, newline_anchors = False, True
        elif letter == "s":
            newline_any = newline_anchors = False
        elif letter == "x":
            expanded = True
        elif letter == "t":
            expanded = False
        elif letter == "q":
            literal = True
        elif letter in "be":
            raise unsupported("a basic or extended (not advanced) regular expression")
        else:
            raise SqlError("22023", f'invalid regular expression option: "{letters[place]}"')
    return Flags(ignore_case, newline_any, newline_anchors, expanded, literal, flags.ctype, flags.beyond_ascii)


@text_cache(2048)
def compile_expression(pattern: str, flags: Flags = DEFAULT_FLAGS) -> Expression:
    """Compile a pattern, with caching. Raises 2201B if it is invalid and 0A000 if it is unsupported."""
    beyond_ascii = (
        None if flags.beyond_ascii else partial(compile_expression, pattern, replace(flags, beyond_ascii=True))
    )
    if not flags.literal:
        pattern, flags = _embedded(pattern, flags)
    if flags.literal:
        both = ((_both_cases(each, flags), _escape(each)) for each in pattern)
        return Expression("".join(f"[{cases}]" if cases else escaped for cases, escaped in both), re.ASCII)
    parser = _Parser(pattern, flags)
    try:
        tree = parser.alternatives(closing=False)
        regular = parser.regular and not any(each in tree.source for each in (_WORD_BEGINS, _WORD_ENDS, _NO_BOUNDARY))
        regular = regular and linear(tree.source)
        mixed = parser.saw_long and parser.saw_short
        # Repetitions of single characters are safe, because one that starts later never ends earlier.
        is_ambiguous = parser.overlapping_branches or (parser.chooses_strings and parser.choice_count > 1)
        needs_rules = mixed or (is_ambiguous and not _is_deterministic(tree, frozenset()))
        ignores_case = flags.ignore_case and parser.refers_back
        if ignores_case and flags.ctype.name.endswith(NAMED):
            raise unsupported("a back reference that ignores case under a Turkish or Azerbaijani collation")
        depends_on_alphabet = parser.depends_on_alphabet or (ignores_case and flags.ctype is not ASCII)
        re_flags = (0 if flags.beyond_ascii else re.ASCII) | (re.IGNORECASE if ignores_case else 0)
        return Expression(
            tree.source,
            re_flags,
            term=_term(tree, re_flags, {}) if needs_rules else None,
            ways=tree.ways_at_end,
            regular=regular,
            beyond_ascii=beyond_ascii if depends_on_alphabet else None,
        )
    except RecursionError:
        raise invalid("regular expression is too complex") from None
    except re.error, OverflowError:
        raise unsupported("this regular expression") from None
