"""The json and jsonb types: validation, and the canonical text and ordering of jsonb.

A json value is the text as written, after validation. A jsonb value is the text that PostgreSQL would print: keys are
unique (the last duplicate wins) and ordered by byte length and then bytewise, numbers are printed as numeric, and the
separators are ", " and ": ". Python's C scanner parses valid documents. Input that it rejects or might wrongly accept
(surrogates, NUL) goes through `_Checker`, which produces PostgreSQL's error message.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from dataclasses import replace
from decimal import Decimal
from typing import Any

import msgspec

from frontend.errors import SqlError
from frontend.evaluation.large_values import joined
from frontend.types import oids
from frontend.types.characters import decode_utf8
from frontend.types.interface import TypeBehavior, malformed_binary, simple_behavior
from frontend.types.numeric import format_numeric, parse_numeric

_DEPTH_MAX = 6000


class JsonNumber(str):
    """A number in a JSON document, held as the text that PostgreSQL's numeric would print."""

    __slots__ = ()


class _ConstantError(ValueError):
    pass


def _refuse_constant(name: str) -> None:
    raise _ConstantError(name)


def _canonical_integer(text: str) -> JsonNumber:
    return JsonNumber("0" if text == "-0" else text)


def _canonical_float(text: str) -> JsonNumber:
    return JsonNumber(format_numeric(parse_numeric(text)))


_DECODER = json.JSONDecoder(
    parse_int=_canonical_integer, parse_float=_canonical_float, parse_constant=_refuse_constant, strict=True
)
_WHITESPACE = " \t\n\r"


def parse_json(text: str, *, binary: bool = True) -> Any:
    """Parse a document into dict, list, str, bool, None, and `JsonNumber` for numbers.

    Raises 22P02 with PostgreSQL's detail message for invalid JSON. With `binary`, also rejects input that jsonb cannot
    store (22P05 for \\u0000).
    """
    if binary and "\\u" in text:
        _Checker(text, binary).check()
    try:
        return _DECODER.decode(text)
    except (ValueError, RecursionError) as error:
        if isinstance(error, RecursionError):
            raise SqlError(
                "54001",
                "stack depth limit exceeded",
                hint='Increase the configuration parameter "max_stack_depth" (currently 2048kB), after ensuring the '
                "platform's stack depth limit is adequate.",
            ) from None
        _Checker(text, binary).check()
        raise SqlError("22P02", "invalid input syntax for type json") from None


_encode_string = json.encoder.encode_basestring


def key_order(key: str) -> tuple[int, bytes]:
    """Return the sort key of a jsonb object key: its length in bytes, then its bytes."""
    encoded = key.encode()
    return len(encoded), encoded


def dump_json(value: Any) -> str:
    """Serialize values like those of `parse_json` as canonical jsonb text. Numbers must be `JsonNumber`."""
    parts: list[str] = []
    _dump(value, parts.append)
    return joined("", parts)  # A number such as 1e99999 is written in full.


def _dump(value: Any, write: Callable[[str], None]) -> None:
    """Pass the canonical jsonb text of a value to `write`, in pieces."""
    # A `JsonNumber` is a string that holds the number's text, so it is tested first.
    if isinstance(value, JsonNumber):
        write(value)
    elif isinstance(value, str):
        write(_encode_string(value))
    elif value is None:
        write("null")
    elif value is True:
        write("true")
    elif value is False:
        write("false")
    elif isinstance(value, dict):
        # The opening bracket serves as the first separator, so an empty container has to write both brackets at its
        # end.
        separator = "{"
        for key in sorted(value, key=key_order):
            write(separator)
            write(_encode_string(key))
            write(": ")
            _dump(value[key], write)
            separator = ", "
        write("}" if value else "{}")
    else:
        separator = "["
        for item in value:
            write(separator)
            _dump(item, write)
            separator = ", "
        write("]" if value else "[]")


def canonical_jsonb(text: str) -> str:
    """Convert any JSON text to canonical jsonb text."""
    return dump_json(parse_json(text))


_TOKEN = re.compile(
    r'(?P<string>")|(?P<structure>[{}\[\],:])|(?P<number>-?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?(?:[eE][+-]?[0-9]+)?)'
)
_WORD = re.compile(r"[A-Za-z0-9_$\x80-\U0010ffff]+")
_NUMBER_TAIL = re.compile(r"[A-Za-z0-9_$.+\-\x80-\U0010ffff]*")


class _Checker:
    """A validating parser that only exists to raise PostgreSQL's exact error for an invalid document."""

    def __init__(self, text: str, binary: bool) -> None:
        self.text = text
        self.binary = binary
        self.position = 0
        self.kind = ""
        self.token = ""

    def error(
        self, detail: str, sqlstate: str = "22P02", message: str = "invalid input syntax for type json"
    ) -> SqlError:
        return SqlError(sqlstate, message, detail=detail)

    def expected(self, what: str) -> SqlError:
        if self.kind == "end":
            return self.error("The input string ended unexpectedly.")
        return self.error(f'Expected {what}, but found "{self.token}".')

    def advance(self) -> None:
        """Read the next token into `token`, and set `kind` to "end", "string", "scalar" or the punctuation itself."""
        text = self.text
        while self.position < len(text) and text[self.position] in _WHITESPACE:
            self.position += 1
        if self.position >= len(text):
            self.kind = "end"
            self.token = ""
            return

        # The pattern matches punctuation, a number or an opening quote. Anything else must be one of the three
        # keywords. As in PostgreSQL, an error shows the whole word and not only its first character.
        start = self.position
        match = _TOKEN.match(text, start)
        if match is None:
            word = _WORD.match(text, start)
            if text[start] == "-":
                tail = _NUMBER_TAIL.match(text, start + 1)
                self.token = text[start : tail.end() if tail else start + 1]
                raise self.error(f'Token "{self.token}" is invalid.')
            self.token = word.group() if word else text[start]
            if self.token in ("true", "false", "null"):
                self.kind = "scalar"
                self.position = start + len(self.token)
                return
            raise self.error(f'Token "{self.token}" is invalid.')

        if match["string"]:
            self.read_string()
            self.kind = "string"
            self.token = text[start : self.position]
            return

        self.position = match.end()
        self.token = match.group()
        if match["structure"]:
            self.kind = self.token
            return

        # A number must end here: 01 and 1x are each one invalid token, and not two tokens.
        tail = _NUMBER_TAIL.match(text, self.position)
        if tail and tail.group():
            raise self.error(f'Token "{self.token}{tail.group()}" is invalid.')
        self.kind = "scalar"

    def read_string(self) -> None:
        """Check the string whose opening quote is at the current position, and move past its closing quote."""
        text = self.text
        start = self.position
        position = start + 1
        high: int | None = None  # the first half of a surrogate pair, which only the second half may follow
        while True:
            if position >= len(text):
                raise self.error(f'Token "{text[start:]}" is invalid.')
            character = text[position]
            if character == "\\":
                position += 1
                if position >= len(text):
                    raise self.error(f'Token "{text[start:]}" is invalid.')
                escape = text[position]
                if escape == "u":
                    # An escape that the end of the text cuts short is reported as an unterminated string.
                    digits = re.match(r"[0-9a-fA-F]{0,4}", text[position + 1 :])
                    found = digits.group() if digits else ""
                    if len(found) < 4:
                        end = position + 1 + len(found)
                        if end >= len(text):
                            raise self.error(f'Token "{text[start:]}" is invalid.')
                        raise self.error('"\\u" must be followed by four hexadecimal digits.')
                    code = int(found, 16)
                    position += 4
                    high = self.check_code(code, high)
                else:
                    if high is not None:
                        raise self.error("Unicode low surrogate must follow a high surrogate.")
                    if escape not in '"\\/bfnrt':
                        raise self.error(f'Escape sequence "\\{escape}" is invalid.')
            else:
                # An unescaped character may be anything but a control character.
                if high is not None:
                    raise self.error("Unicode low surrogate must follow a high surrogate.")
                if character == '"':
                    break
                if character < " ":
                    raise self.error(f"Character with value 0x{ord(character):02x} must be escaped.")
            position += 1
        self.position = position + 1

    def check_code(self, code: int, high: int | None) -> int | None:
        if not self.binary:
            return None
        if 0xD800 <= code < 0xDC00:
            if high is not None:
                raise self.error("Unicode high surrogate must not follow a high surrogate.")
            return code
        if (0xDC00 <= code < 0xE000) != (high is not None):
            raise self.error("Unicode low surrogate must follow a high surrogate.")
        if code == 0:
            raise self.error("\\u0000 cannot be converted to text.", "22P05", "unsupported Unicode escape sequence")
        return None

    def check(self) -> None:
        self.advance()
        self.check_value(0)
        if self.kind != "end":
            raise self.error(f'Expected end of input, but found "{self.token}".')

    def check_value(self, depth: int) -> None:
        """Check the value that starts at the current token, and move past it."""
        if depth > _DEPTH_MAX:
            raise SqlError("54001", "stack depth limit exceeded")
        if self.kind in ("string", "scalar"):
            self.advance()
        elif self.kind == "{":
            # An object is empty, or has pairs of a string and a value. PostgreSQL's error lists the tokens that could
            # have come, and a closing brace cannot come after a comma.
            self.advance()
            if self.kind == "}":
                self.advance()
                return
            what = 'string or "}"'
            while True:
                if self.kind != "string":
                    raise self.expected(what)
                self.advance()
                if self.kind != ":":
                    raise self.expected('":"')
                self.advance()
                self.check_value(depth + 1)

                if self.kind == "}":
                    break
                if self.kind != ",":
                    raise self.expected('"," or "}"')
                self.advance()
                what = "string"
            self.advance()
        elif self.kind == "[":
            # An array is empty, or has a value before each comma and before its closing bracket.
            self.advance()
            if self.kind == "]":
                self.advance()
                return
            while True:
                self.check_value(depth + 1)
                if self.kind == "]":
                    break
                if self.kind != ",":
                    raise self.expected('"," or "]"')
                self.advance()
            self.advance()
        else:
            raise self.expected("JSON value")


# ordering

_NULL, _STRING, _NUMBER, _BOOLEAN, _ARRAY, _OBJECT = range(6)
_RANKS = {type(None): _NULL, str: _STRING, int: _NUMBER, Decimal: _NUMBER, bool: _BOOLEAN, list: _ARRAY, dict: _OBJECT}
_decode = msgspec.json.Decoder(float_hook=Decimal).decode
_members = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode

COMPARED_LENGTH_MAX = 16_384
"""About the length up to which `compare_jsonb` needs no guard against large values."""


def jsonb_key(text: str, string_key: Callable[[str], Any] = str) -> tuple[Any, ...]:
    """Return the sort key of a jsonb value.

    The order is object > array > boolean > number > string > null, and a container with more members is greater. As in
    PostgreSQL, an empty top-level array sorts before everything else, including scalars.

    Args:
        string_key: The sort key of strings and of object keys.
    """
    if text == "[]":
        return (-1,)
    key: list[Any] = []
    _extend_key(key, _decoded(text), string_key)
    return tuple(key)


def abbreviated_key(text: str, full_key: Callable[[str], Any]) -> tuple[int, Any]:
    """Return a sort key that orders jsonb values like `full_key`, except that different objects may be tied.

    Objects are ordered by their number of members, and then by their first member. The key has only those.
    """
    if text[0] != "{" or text == "{}":
        return 0, full_key(text)
    members = _members(text)
    name = next(iter(members))
    return len(members), full_key(f"{{{_encode_string(name)}: {str(members[name], 'utf-8')}}}")


def compare_jsonb(left: str, right: str, string_key: Callable[[str], Any] = str) -> int:
    """Return -1, 0 or 1 by the order of `jsonb_key`. Of two objects, only the members that differ first are parsed."""
    if "[]" in (left, right):
        return (right == "[]") - (left == "[]")
    if left[0] == right[0] == "{":
        return _compare(_members(left), _members(right), string_key)
    return _compare(_decoded(left), _decoded(right), string_key)


def comparison_with(right: str, string_key: Callable[[str], Any] = str) -> Callable[[str], int]:
    """Return a function that computes `compare_jsonb(left, right)` for many values of `left`."""
    if right[0] != "{":
        return lambda left: compare_jsonb(left, right, string_key)
    others = [(name, text, _decoded(text)) for name, text in _members(right).items()]
    count = len(others)

    def compare(left: str) -> int:
        if left[0] != "{":
            return -1  # Objects sort after all other values.
        members = _members(left)
        if len(members) != count:
            return -1 if len(members) < count else 1

        # As in `_compare`, the first key or value that differs decides. Equal texts need not be decoded.
        for place, name in enumerate(members):
            other_name, other_text, other = others[place]
            if name != other_name and (order := _compare(name, other_name, string_key)):
                return order
            if (text := members[name]) != other_text and (order := _compare(_decoded(text), other, string_key)):
                return order
        return 0

    return compare


def _decoded(text: str | msgspec.Raw) -> Any:
    """Parse jsonb text into Python's types, with int or Decimal for numbers. Keys stay in their canonical order."""
    try:
        return _decode(text)
    except msgspec.DecodeError:  # an integer of thousands of digits
        return json.loads(text if isinstance(text, str) else bytes(text), parse_int=Decimal, parse_float=Decimal)


def _extend_key(key: list[Any], value: Any, string_key: Callable[[str], Any]) -> None:
    """Append a value's rank and contents. The key can be flat, because a container's size precedes its members."""
    rank = _RANKS[type(value)]
    if rank == _OBJECT:
        key += rank, len(value)
        for name, item in value.items():
            if (rank := _RANKS[type(item)]) < _ARRAY:
                key += string_key(name), rank, string_key(item) if rank == _STRING else item
            else:
                key.append(string_key(name))
                _extend_key(key, item, string_key)
    elif rank == _ARRAY:
        key += rank, len(value)
        for item in value:
            _extend_key(key, item, string_key)
    else:
        key += rank, string_key(value) if rank == _STRING else value


def _compare(left: Any, right: Any, string_key: Callable[[str], Any]) -> int:
    """Return -1, 0 or 1 for two values in the order of jsonb."""
    # The text is canonical, so members with the same text are equal and need not be decoded.
    if type(left) is msgspec.Raw:
        if left == right:
            return 0
        left, right = _decoded(left), _decoded(right)

    # Values of different kinds are ordered by kind: null, string, number, boolean, array, object.
    rank, other = _RANKS[type(left)], _RANKS[type(right)]
    if rank != other:
        return -1 if rank < other else 1
    if rank < _ARRAY:
        if rank == _STRING and left != right:
            left, right = string_key(left), string_key(right)
        if left == right:
            return 0
        return -1 if left < right else 1

    # The container with more members is greater. Otherwise the first difference decides. Iterating over objects yields
    # their keys, and each key is compared before its value.
    if len(left) != len(right):
        return -1 if len(left) < len(right) else 1
    for one, two in zip(left, right, strict=True):
        if rank == _OBJECT and one != two and (order := _compare(one, two, string_key)):
            return order
        if order := _compare(left[one], right[two], string_key) if rank == _OBJECT else _compare(one, two, string_key):
            return order
    return 0


_ENDS_IN_ZERO = re.compile(r"\.[0-9]*0(?![0-9])")
_COMPARED_START = 256
_STRING_TOKEN = re.compile(r'("[^"\\]*+(?>\\.[^"\\]*+)*+")')


def jsonb_equality_key(text: str) -> str:
    """Return a text that is the same for exactly the equal jsonb values, without parsing them.

    The canonical texts of equal values differ only in the trailing zeros of fractions.
    """
    if _ENDS_IN_ZERO.search(text) is None:
        return text
    parts = _STRING_TOKEN.split(text)
    parts[::2] = _ENDS_IN_ZERO.sub(lambda found: found[0].rstrip("0").rstrip("."), '"'.join(parts[::2])).split('"')
    return "".join(parts)


def jsonb_equal(left: str, right: str) -> bool:
    """Check whether two jsonb values are equal."""
    if left == right:
        return True
    # Most unequal values differ early, and before either has a fraction.
    one, other = left[:_COMPARED_START].partition(".")[0], right[:_COMPARED_START].partition(".")[0]
    return (one.startswith(other) or other.startswith(one)) and jsonb_equality_key(left) == jsonb_equality_key(right)


def _json_input(text: str) -> str:
    check_json(text)
    return text


def check_json(text: str) -> None:
    """Raise 22P02 unless `text` is exactly one valid JSON document."""
    parse_json(text, binary=False)


def is_document(text: str, kind: str, unique_keys: bool) -> bool:
    """Implement IS JSON: check whether `text` is a document of `kind` (value, object, array or scalar).

    With `unique_keys`, a duplicate key in any object makes the result false.
    """
    try:
        check_json(text)
    except SqlError as error:
        if error.sqlstate[:2] != "22":
            raise
        return False
    found = {"{": "object", "[": "array"}.get(text.lstrip(_WHITESPACE)[0], "scalar")
    return kind in ("value", found) and not (unique_keys and _repeats_key(text))


def _repeats_key(text: str) -> bool:
    def members(pairs: list[tuple[str, Any]]) -> None:
        if len({key for key, _ in pairs}) < len(pairs):
            raise _ConstantError

    try:
        json.loads(text, object_pairs_hook=members)
    except _ConstantError:
        return True
    return False


def _jsonb_receive(data: bytes) -> str:
    if not data:
        raise malformed_binary("insufficient data left in message")
    if data[0] != 1:
        raise SqlError("XX000", f"unsupported jsonb version number {data[0]}")
    return canonical_jsonb(decode_utf8(data[1:]))


BEHAVIORS: dict[int, TypeBehavior] = {
    oids.JSON: simple_behavior(_json_input, str, lambda data: _json_input(decode_utf8(data)), str.encode),
    oids.JSONB: replace(
        simple_behavior(canonical_jsonb, str, _jsonb_receive, lambda value: b"\x01" + value.encode()),
        sort_key=jsonb_key,
        hash_key=jsonb_equality_key,
    ),
}
