"""The type cube of the extension with that name: a point or box of up to 100 dimensions (`storage.encoding.cubes`)."""

from __future__ import annotations

import re

from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.types.floats import format_float8, parse_float8
from frontend.types.interface import BinaryReader, TypeBehavior, check_length
from storage.encoding.cubes import POINT_FLAG, pack_cube, unpack_cube
from storage.encoding.keys import encode_cube

DIMENSIONS_MAX = 100
TOO_MANY = f"A cube cannot have more than {DIMENSIONS_MAX} dimensions."
_TOKEN = re.compile(
    r"[ \t\n\r\f]*(?:([+-]?(?:(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:e[+-]?[0-9]+)?|inf(?:inity)?)|nan)|(.?))",
    re.IGNORECASE | re.ASCII | re.DOTALL,
)


def _invalid(detail: str) -> SqlError:
    return SqlError("22P02", "invalid input syntax for cube", detail=detail)


class _Parser:
    """Reads `1, 2`, `(1, 2)`, `(1, 2), (3, 4)` or `[(1, 2), (3, 4)]`."""

    def __init__(self, text: str) -> None:
        self._tokens = _TOKEN.finditer(text)
        self._token = next(self._tokens)

    def _take(self, symbol: str | None) -> bool:
        """Consume the next token if it is this symbol. None stands for a number, and "" for the end."""
        if found := self._token[2] == symbol:
            self._token = next(self._tokens, self._token)
        return found

    def _require(self, symbol: str | None) -> str:
        text = self._token[1] or self._token[2]
        if not self._take(symbol):
            raise _invalid(f'syntax error at or near "{text}"' if text else "syntax error at end of input")
        return text

    def _numbers(self) -> list[str]:
        numbers = [self._require(None)]
        while self._take(","):
            numbers.append(self._require(None))
        return numbers

    def _corner(self) -> list[str]:
        self._require("(")
        numbers = [] if self._token[2] == ")" else self._numbers()
        self._require(")")
        return numbers

    def parse(self) -> bytes:
        """Return the value. Raises 22P02 or 22003."""
        is_bracketed = self._take("[")
        is_bare = not is_bracketed and self._token[2] != "("
        first = second = self._numbers() if is_bare else self._corner()
        if is_bracketed or self._token[2] == ",":
            self._require(",")
            second = self._corner()
        if is_bracketed:
            self._require("]")
        if len(first) != len(second):
            raise _invalid(f"Different point dimensions in ({','.join(first)}) and ({','.join(second)}).")
        if len(first) > DIMENSIONS_MAX:
            raise _invalid(TOO_MANY)
        corner = [*map(parse_float8, first)]
        value = pack_cube((corner, corner if first is second else [*map(parse_float8, second)]))
        self._require("")
        return value


def _output(value: bytes, context: Context) -> str:
    first, second = unpack_cube(value)
    corners = [first] if first == second else [first, second]
    digits = context.extra_float_digits
    return ",".join([f"({', '.join([format_float8(number, digits) for number in corner])})" for corner in corners])


def _receive(data: bytes, typmod: int, context: Context) -> bytes:
    is_point, dimensions = divmod(BinaryReader(data).integer(4), POINT_FLAG)
    if dimensions > DIMENSIONS_MAX:
        raise SqlError("54000", "cube dimension is too large", detail=TOO_MANY)
    return check_length(bytes(data), 4 + dimensions * (8 if is_point else 16))


BEHAVIOR = TypeBehavior(
    lambda text, typmod, context: _Parser(text).parse(),
    _output,
    _receive,
    lambda value, context: value,
    sort_key=encode_cube,
    hash_key=encode_cube,
)
