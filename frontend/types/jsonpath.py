"""The jsonpath type: the SQL/JSON path language of PostgreSQL 18 (manual, 9.16.2).

A value is the text that PostgreSQL would print. `parse_path` converts it to a tree, which
`frontend/sql/functions/json/json_paths.py` evaluates.

    strict $.a[*] ? (@ > 1)      Node("chain", ($, .a, [*], ? (…)))
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from decimal import Decimal
from json.encoder import encode_basestring
from typing import Any, NamedTuple

from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.evaluation.large_values import text_cache
from frontend.types.characters import decode_utf8
from frontend.types.interface import BinaryReader, TypeBehavior, invalid_syntax
from frontend.types.json_types import JsonNumber, dump_json
from frontend.types.numeric import format_numeric, parse_numeric
from frontend.types.regular_expressions import Flags, compile_expression

LAST_LEVEL = 2**32 - 1
COMPARISONS = ("==", "!=", "<", "<=", ">", ">=")
PREDICATES = frozenset({*COMPARISONS, "&&", "||", "!", "is unknown", "exists", "starts with", "like_regex"})

_TIME_METHODS = ("time", "time_tz", "timestamp", "timestamp_tz")
_METHODS = (
    "abs", "size", "type", "floor", "double", "ceiling", "keyvalue", "datetime", "bigint", "boolean", "date", "decimal",
    "integer", "number", "string", *_TIME_METHODS,
)  # fmt: skip
_PRIORITIES = {
    "||": 0, "&&": 1, **dict.fromkeys((*COMPARISONS, "starts with"), 2), "+": 3, "-": 3, "*": 4, "/": 4, "%": 4,
    "sign": 5,
}  # fmt: skip
_CONSTANTS = {"null": None, "true": True, "false": False}
_REGEX_FLAGS = "ismxq"
_ESCAPES = dict(zip("bfnrtv", "\b\f\n\r\t\v", strict=True))

_LETTER = r'[^?%$.\[\]{}()|&!=<>@#,*:+/\\" \t\n\r\f-]'
_DIGITS = r"[0-9](?:_?[0-9])*"
_STRING = r'"(?>(?:[^"\\]|\\[^\n])*)"'
_INTEGER = r"(?>0|[1-9](?:_?[0-9])*)"
_PREFIXED = r"(?>0[xX][0-9A-Fa-f](?:_?[0-9A-Fa-f])*|0[oO][0-7](?:_?[0-7])*|0[bB][01](?:_?[01])*)"
# In PostgreSQL the longest token wins, so 1a is a number with trailing junk, but 1ab and 0x1g are words.
_WORD_START = rf"(?>{_PREFIXED}|{_INTEGER}(?>[eE]{_DIGITS}|){_LETTER}){_LETTER}"
_TOKEN = (
    r"(?s)(?P<space>[ \t\n\r\f]+|/\*.*?\*/)"
    rf"|(?!{_WORD_START})(?P<number>(?>{_PREFIXED}"
    rf"|(?:{_INTEGER}(?:\.(?:{_DIGITS})?)?|\.{_DIGITS})(?:[eE][+-]?{_DIGITS})?))(?P<junk>{_LETTER})?"
    rf"|(?P<string>{_STRING})|\$(?P<variable>{_STRING}|{_LETTER}+)"
    rf"|(?P<word>(?>(?:{_LETTER}|\\u\{{\w*\}}|\\[^\n])+))"
    r'|&&|\|\||\*\*|[<>=!]=|<>|(?!/\*)[^"\\]'
)


class Node(NamedTuple):
    """A node of a path.

    kind                    parts
    constant, variable      the JSON value; the name
    $, @, last, .*, [*]     none
    chain                   a node, then the accessors that are applied to its items
    key                     the name
    []                      a (first, last or None) pair for each subscript
    **                      the first and last level
    method                  the name, and the arguments: a template, a precision, or a precision and a scale
    sign                    + or -, and the operand
    like_regex              the operand, the pattern and the flags
    ?, all other operators  the operands
    """

    kind: str
    parts: tuple[Any, ...] = ()


class Path(NamedTuple):
    """A parsed path."""

    is_lax: bool
    root: Node


def _syntax_error(near: str, what: str = "syntax error") -> SqlError:
    return SqlError(
        "42601", f'{what} at or near "{near}" of jsonpath input' if near else f"{what} at end of jsonpath input"
    )


def _unescaped(text: str) -> str:
    def replacement(found: re.Match[str]) -> str:
        digits = found[1] or found[2] or found[3]
        if digits is None:
            if found[4] in "ux":
                raise _syntax_error(
                    found[0], f"invalid {'Unicode escape' if found[4] == 'u' else 'hexadecimal character'} sequence"
                )
            return _ESCAPES.get(found[4], found[4])
        if not int(digits, 16):
            raise SqlError(
                "22P05", "unsupported Unicode escape sequence", detail="\\u0000 cannot be converted to text."
            )
        if int(digits, 16) > 0x10FFFF:
            raise SqlError("42601", "invalid Unicode code point")
        return chr(int(digits, 16))

    if "\\" not in text:
        return text
    text = re.sub(r"(?i)\\(?:(?-i:u)(?:([0-9a-f]{4})|\{([0-9a-f]{1,6})\})|(?-i:x)([0-9a-f]{2})|(.))", replacement, text)
    try:
        return text.encode("utf-16", "surrogatepass").decode("utf-16")
    except UnicodeDecodeError:
        detail = "Unicode low surrogate must follow a high surrogate."
        raise SqlError("22P02", "invalid input syntax for type jsonpath", detail=detail) from None


def _tokens(text: str) -> Iterator[tuple[str, str]]:
    """Yield (kind, text) for each token. The kind of an operator is the operator; the end has the kind ""."""
    match, place = re.compile(_TOKEN).match, 0
    while place < len(text):
        found = match(text, place)
        if found is None:
            raise _syntax_error("", "unexpected end of comment" if text[place] == "/" else "unterminated quoted string")
        place, kind = found.end(), found.lastgroup
        if kind == "junk":
            raise _syntax_error(found[0], "trailing junk after numeric literal")
        if kind == "word" and text.startswith("/*", place):
            continue  # PostgreSQL drops a word that a comment follows directly.
        if kind is None:
            yield "!=" if found[0] == "<>" else found[0], found[0]
        elif kind != "space":
            yield kind, _unescaped(found[kind][1:-1] if found[kind][0] == '"' else found[kind])
    yield "", ""


class _Parser:
    """A precedence parser. Predicates and expressions share it, and each operator checks which its operands are."""

    def __init__(self, text: str) -> None:
        self._tokens = _tokens(text)
        self.kind, self.text = next(self._tokens)
        self._filter_depth = self._subscript_depth = 0

    def accept(self, token: str) -> bool:
        """Consume an operator, or a keyword in any case, if it comes next."""
        is_next = self.kind == "word" and self.text.lower() == token if token.isidentifier() else self.kind == token
        if is_next:
            self._take(self.kind)
        return is_next

    def _expect(self, token: str) -> None:
        if not self.accept(token):
            raise _syntax_error(self.text)

    def _take(self, *kinds: str) -> str:
        """Consume a token of one of these kinds, and return its text."""
        text = self.text
        if self.kind not in kinds:
            raise _syntax_error(text)
        self.kind, self.text = next(self._tokens, ("", ""))
        return text

    def _checked(self, node: Node, *, is_predicate: bool) -> Node:
        if (node.kind in PREDICATES) != is_predicate:
            raise _syntax_error(self.text)
        return node

    def _value(self, priority: int = 3) -> Node:
        return self._checked(self.operation(priority), is_predicate=False)

    def _enclosed(self, *, is_predicate: bool) -> Node:
        self._expect("(")
        node = self._checked(self.operation(0), is_predicate=is_predicate)
        self._expect(")")
        return node

    def operation(self, priority: int) -> Node:
        """Parse operands that are joined by operators of at least this priority."""
        left = self._operand()
        while True:
            if (own := _PRIORITIES.get(self.kind, -1)) >= priority:
                self._checked(left, is_predicate=own < 2)
                kind = self.kind
                self._take(kind)
                left = Node(kind, (left, self._checked(self.operation(own + 1), is_predicate=own < 2)))
            elif priority <= 2 and self.accept("starts"):
                self._expect("with")
                start = Node("variable" if self.kind == "variable" else "constant", (self._take("string", "variable"),))
                left = Node("starts with", (self._checked(left, is_predicate=False), start))
            elif priority <= 2 and self.accept("like_regex"):
                pattern = self._take("string")
                flags = _regex_flags(self._take("string") if self.accept("flag") else "")
                left = Node("like_regex", (self._checked(left, is_predicate=False), pattern, flags))
            else:
                return left

    def _operand(self) -> Node:
        """Parse an operand of a binary operator: a signed value, a unary predicate, or a value with its accessors."""
        # As in PostgreSQL, the sign of a number becomes part of the constant.
        if self.kind in ("+", "-"):
            sign, operand = self._take(self.kind), self._value(_PRIORITIES["sign"])
            if operand.kind == "constant" and isinstance(operand.parts[0], JsonNumber):
                return (
                    operand
                    if sign == "+"
                    else Node("constant", (json_number(Decimal(operand.parts[0]).copy_negate()),))
                )
            return Node("sign", (sign, operand))

        # Only `exists (...)` or a predicate in parentheses can be negated.
        is_negated = self.accept("!")
        if self.accept("exists"):
            node = Node("exists", (self._enclosed(is_predicate=False),))
            return Node("!", (node,)) if is_negated else node
        if is_negated:
            return Node("!", (self._enclosed(is_predicate=True),))

        # Parentheses enclose a value or a predicate, and only a predicate can be tested with `is unknown`.
        if self.accept("("):
            node = self.operation(0)
            self._expect(")")
            if node.kind in PREDICATES and self.accept("is"):
                self._expect("unknown")
                return Node("is unknown", (node,))
        else:
            node = self._primary()

        # Accessors extend a chain even if it is in parentheses, so that ($.a).b is the same path as $.a.b.
        chain = list(node.parts) if node.kind == "chain" else [node]
        while self.kind in (".", "[", "?"):
            chain.append(self._accessor())
        return Node("chain", tuple(chain)) if len(chain) > 1 else node

    def _primary(self) -> Node:
        kind = self.kind
        if self.accept("last"):
            if not self._subscript_depth:
                raise SqlError("42601", "LAST is allowed only in array subscripts")
            return Node("last")
        if kind == "@" and not self._filter_depth:
            raise SqlError("42601", "@ is not allowed in root expressions")
        if kind == "word" and self.text in _CONSTANTS:
            return Node("constant", (_CONSTANTS[self._take(kind)],))
        text = self._take("$", "@", "string", "number", "variable")
        if kind == "number":
            return Node("constant", (json_number(parse_numeric(text)),))
        if kind in ("$", "@"):
            return Node(kind)
        return Node("constant" if kind == "string" else kind, (text,))

    def _accessor(self) -> Node:
        if self.accept("?"):
            self._filter_depth += 1
            node = Node("?", (self._enclosed(is_predicate=True),))
            self._filter_depth -= 1
            return node
        if self.accept("["):
            node = Node("[*]") if self.accept("*") else self._subscripts()
            self._expect("]")
            return node
        self._expect(".")
        if self.accept("*"):
            return Node(".*")
        if self.accept("**"):
            if not self.accept("{"):
                return Node("**", (0, LAST_LEVEL))
            first = self._level()
            last = self._level() if self.accept("to") else first
            self._expect("}")
            return Node("**", (first, last))
        is_word, name = self.kind == "word", self._take("word", "string")
        if not (is_word and name.lower() in _METHODS and self.accept("(")):
            return Node("key", (name,))
        arguments = () if self.kind == ")" else self._arguments(name.lower())
        self._expect(")")
        return Node("method", (name.lower(), *arguments))

    def _arguments(self, method: str) -> tuple[str | int, ...]:
        if method == "datetime":
            return (self._take("string"),)
        if method in _TIME_METHODS:
            return (int(parse_numeric(self._integer())),)

        found: list[int] = []
        while method == "decimal" and (not found or self.accept(",")):
            sign = self._take(self.kind) if self.kind in ("+", "-") else "+"
            found.append(int(parse_numeric(self._integer())) * (-1 if sign == "-" else 1))
        if len(found) > 2:
            detail = ".decimal() can only have an optional precision[,scale]."
            raise SqlError("42601", "invalid input syntax for type jsonpath", detail=detail)
        return tuple(found)

    def _integer(self) -> str:
        text = self._take("number")
        if "." in text or ("e" in text.lower() and "x" not in text.lower()):
            raise _syntax_error(text)
        return text

    def _subscripts(self) -> Node:
        self._subscript_depth += 1
        found: list[tuple[Node, Node | None]] = []
        while not found or self.accept(","):
            found.append((self._value(), self._value() if self.accept("to") else None))
        self._subscript_depth -= 1
        return Node("[]", tuple(found))

    def _level(self) -> int:
        if self.accept("last"):
            return LAST_LEVEL
        text = self._integer()
        if (level := parse_numeric(text)) >= 2**31:
            raise SqlError("22003", f'value "{text}" is out of range for type integer')
        return int(level)


def _regex_flags(flags: str) -> str:
    for flag in flags:
        if flag not in _REGEX_FLAGS:
            detail = f'Unrecognized flag character "{flag}" in LIKE_REGEX predicate.'
            raise SqlError("42601", "invalid input syntax for type jsonpath", detail=detail)
    if "x" in flags and "q" not in flags:
        raise SqlError("0A000", 'XQuery "x" flag (expanded regular expressions) is not implemented')
    return "".join([flag for flag in _REGEX_FLAGS if flag in flags])


def json_number(value: Decimal) -> JsonNumber:
    """Convert a finite numeric to a JSON number."""
    return JsonNumber(format_numeric(value if value else value.copy_abs()))


@text_cache(64)
def parse_path(text: str) -> Path:
    """Parse a path. Raises 42601 for a syntax error, or 22P02 if it is empty."""
    parser = _Parser(text)
    if not parser.kind:
        raise invalid_syntax("jsonpath", text)
    is_lax = parser.accept("lax") or not parser.accept("strict")
    root = parser.operation(0)
    if parser.kind:
        raise _syntax_error(parser.text)
    return Path(is_lax, root)


def _text(node: Node, outer_priority: int = -1) -> str:
    """Print a node, in parentheses unless its operator binds more tightly than `outer_priority`."""
    kind, parts = node
    priority = _PRIORITIES.get(kind, 6)

    # The cases that return directly never need parentheses. Only the operators, from "sign" on, reach the last line.
    match kind:
        case "chain":
            # Without parentheses, a dot would be read as a decimal point, or apply only to the last operand.
            first = parts[0]
            is_number = first.kind == "constant" and isinstance(first.parts[0], JsonNumber)
            is_operation = first.kind in PREDICATES or first.kind in _PRIORITIES
            return (f"({_text(first)})" if is_number or is_operation else _text(first)) + "".join(map(_text, parts[1:]))
        case "constant":
            return dump_json(parts[0])
        case "variable" | "key":
            return ("." if kind == "key" else "$") + encode_basestring(parts[0])
        case "[]":
            # Each subscript is an index or a range, whose upper bound may be missing.
            return f"[{','.join([' to '.join([_text(bound) for bound in pair if bound]) for pair in parts])}]"
        case "**":
            # A range of one level is shown as that level, and the range of all levels is not shown.
            levels = ["last" if level == LAST_LEVEL else str(level) for level in dict.fromkeys(parts)]
            return ".**" if parts == (0, LAST_LEVEL) else f".**{{{' to '.join(levels)}}}"
        case "method":
            arguments = map(encode_basestring if parts[0] == "datetime" else _integer_text, parts[1:])
            return f".{parts[0]}({','.join(arguments)})"
        case "?" | "!" | "exists":
            return f"{kind}{' ' * (kind == 'exists')}({_text(parts[0])})"
        case "is unknown":
            return f"({_text(parts[0])}) is unknown"
        case "sign":
            text = parts[0] + _text(parts[1], priority)
        case "like_regex":
            text = f"{_text(parts[0], priority)} like_regex {encode_basestring(parts[1])}"
            text += parts[2] and f' flag "{parts[2]}"'
        case _ if parts:  # a binary operator
            text = f"{_text(parts[0], priority)} {kind} {_text(parts[1], priority)}"
        case _:  # a node that is only its symbol, such as $, @ or last
            return kind
    return f"({text})" if priority <= outer_priority else text


def _integer_text(value: Any) -> str:
    return format_numeric(Decimal(value))  # `str` refuses integers with thousands of digits.


def depends_on_time_zone(path: str, variables: Mapping[str, bool | None]) -> bool:
    """Check whether a path may convert between dates or times with and without a time zone.

    Args:
        variables: For each variable, whether it has a time zone, or None if it is not a date or time.
    """
    conversions: list[Node] = []
    _zone_status(parse_path(path).root, variables, None, conversions)
    return bool(conversions)


def _zone_status(node: Node, variables: Mapping[str, bool | None], current: object, conversions: list[Node]) -> object:
    """Return whether the items of a node have a zone: a Boolean, "unknown", or None if they are not dates or times.

    The nodes that may need the time zone are added to `conversions`. `current` is the result for @.
    """
    kind, parts = node
    if kind == "chain":
        status = _zone_status(parts[0], variables, current, conversions)
        for accessor in parts[1:]:
            status = _zone_status(accessor, variables, status, conversions)
        return status
    if kind == "variable":
        return variables.get(parts[0])
    if kind == "method" and parts[0] == "datetime":
        return "TZ" in parts[1].upper() if parts[1:] else "unknown"
    if kind == "method" and parts[0] in ("date", *_TIME_METHODS):
        conversions.append(node)

    operands = [bound for pair in parts for bound in pair] if kind == "[]" else parts
    statuses = [_zone_status(each, variables, current, conversions) for each in operands if isinstance(each, Node)]
    if kind in COMPARISONS and None not in statuses and ("unknown" in statuses or statuses[0] != statuses[1]):
        conversions.append(node)
    return current if kind in ("@", "?", "[]", "[*]", "**") else None


def _check_patterns(part: object) -> None:
    """Raise 2201B for an invalid pattern of like_regex. One that is only unsupported can be stored."""
    if isinstance(part, Node) and part.kind == "like_regex" and "q" not in part.parts[2]:
        try:
            compile_expression(part.parts[1], Flags(False))
        except SqlError as error:
            if error.sqlstate != "0A000":
                raise
    if isinstance(part, tuple):
        for each in part.parts if isinstance(part, Node) else part:
            _check_patterns(each)


def _input(text: str, typmod: int, context: Context) -> str:
    is_lax, root = parse_path(text)
    _check_patterns(root)
    return ("" if is_lax else "strict ") + _text(root, 6)


def _receive(data: bytes, typmod: int, context: Context) -> str:
    if (version := BinaryReader(data).integer(1)) != 1:
        raise SqlError("22P03", f"unsupported jsonpath version number: {version}")
    return _input(decode_utf8(data[1:]), typmod, context)


BEHAVIOR = TypeBehavior(_input, lambda value, context: value, _receive, lambda value, context: b"\x01" + value.encode())
