"""The character types (text, varchar, bpchar, name, "char", unknown, cstring), and bytea, uuid and boolean.

`char(n)` values are kept padded to their length, as PostgreSQL stores them. Comparison and hashing ignore the padding.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Callable, Sequence
from dataclasses import replace

from frontend.errors import SqlError, invalid_encoding
from frontend.evaluation.context import Context
from frontend.evaluation.large_values import VALUE_BYTES_MAX, check_value_size
from frontend.types import oids
from frontend.types.integers import parse_integer
from frontend.types.interface import (
    Decoder,
    Encoder,
    TypeBehavior,
    check_length,
    invalid_syntax,
    simple_behavior,
)
from frontend.types.tids import tid_input, tid_output, tid_send

NAME_LENGTH_MAX = 63
CHARACTER_LENGTH_MAX = 10485760
_HEADER = 4  # a varchar(n) or char(n) modifier is stored as n + 4


def decode_utf8(data: bytes) -> str:
    """Decode text received from the client. Raises 22021 for NUL or for the first invalid UTF-8 sequence."""
    try:
        text = str(data, "utf-8")
    except UnicodeDecodeError as error:
        raise invalid_encoding(bytes(data), error.start) from None
    if "\0" in text:
        raise invalid_encoding(b"\0", 0)
    return text


def _text_input(text: str, typmod: int, context: Context) -> str:
    return text


def text_output(value: str, context: Context) -> str:
    return value


def _text_receive(data: bytes, typmod: int, context: Context) -> str:
    return decode_utf8(data)


def _text_send(value: str, context: Context) -> bytes:
    return value.encode()


def _text_encoder(context: Context) -> Encoder:
    return str.encode


def _text_decoder(typmod: int, context: Context) -> Decoder:
    return decode_utf8


def length_modifier(type_name: str, length_max: int, header: int) -> Callable[[Sequence[str]], int]:
    """Return the parser of a modifier such as that of varchar(n), which is stored as `n + header`."""

    def typmod_in(modifiers: Sequence[str]) -> int:
        if len(modifiers) != 1:
            raise SqlError("22023", "invalid type modifier")
        length = integer_modifier(modifiers[0])
        if length < 1:
            raise SqlError("22023", f"length for type {type_name} must be at least 1")
        if length > length_max:
            raise SqlError("22023", f"length for type {type_name} cannot exceed {length_max}")
        return length + header

    return typmod_in


def integer_modifier(text: str) -> int:
    """Parse a type modifier argument as an int4."""
    return parse_integer(text, "integer", -(2**31), 2**31 - 1)


def _length_out(typmod: int) -> str:
    return f"({typmod - _HEADER})" if typmod > _HEADER else ""


def varchar_typmod(value: str, typmod: int, explicit: bool) -> str:
    """Coerce to varchar(n). A longer value raises 22001, unless the cast is explicit or the excess is spaces."""
    length = typmod - _HEADER
    if typmod < _HEADER or len(value) <= length:
        return value
    if not explicit and value[length:].strip(" "):
        raise SqlError("22001", f"value too long for type character varying({length})")
    return value[:length]


def bpchar_typmod(value: str, typmod: int, explicit: bool) -> str:
    """Coerce to char(n): truncate by the same rules as varchar(n), or pad with spaces."""
    length = typmod - _HEADER
    if typmod < _HEADER:
        return value
    if len(value) > length:
        if not explicit and value[length:].strip(" "):
            raise SqlError("22001", f"value too long for type character({length})")
        return value[:length]
    if length > CHARACTER_LENGTH_MAX:
        raise SqlError("54000", "requested length too large")
    if length > VALUE_BYTES_MAX:
        check_value_size(length)
    return value.ljust(length)


def bpchar_key(value: str) -> str:
    """Return the comparison and hash key of a char(n) value: its text without trailing spaces."""
    return value.rstrip(" ")


def truncate_name(text: str) -> str:
    """Truncate to 63 bytes of UTF-8 at a character boundary, as a cast to `name` does."""
    encoded = text.encode()
    if len(encoded) <= NAME_LENGTH_MAX:
        return text
    return encoded[:NAME_LENGTH_MAX].decode(errors="ignore")


def _name_receive(data: bytes) -> str:
    text = decode_utf8(data)
    if len(data) > NAME_LENGTH_MAX:
        raise SqlError("42622", "identifier too long", detail="Identifier must be less than 64 characters.")
    return text


def char_from_byte(byte: int) -> str:
    """Return the "char" value for a byte: empty for NUL, the character for ASCII, otherwise an octal escape."""
    if byte == 0:
        return ""
    return chr(byte) if byte < 128 else f"\\{byte:03o}"


def char_to_byte(value: str) -> int:
    """Return the byte that a "char" value represents."""
    if not value:
        return 0
    return int(value[1:], 8) if len(value) == 4 else ord(value)


_OCTAL = re.compile(r"\\([0-7][0-7][0-7])\Z")


def char_from_text(text: str) -> str:
    """Parse "char" input, which is an octal escape or else the first byte of `text`."""
    match = _OCTAL.match(text)
    if match:
        return char_from_byte(int(match[1], 8) & 0xFF)
    return char_from_byte(text.encode()[0]) if text else ""


# boolean

BOOLEANS = dict.fromkeys(("t", "tr", "tru", "true", "y", "ye", "yes", "on", "1"), True)
BOOLEANS |= dict.fromkeys(("f", "fa", "fal", "fals", "false", "n", "no", "of", "off", "0"), False)
_BOOL_TEXT = {True: b"t", False: b"f"}
_BOOL_BINARY = {True: b"\x01", False: b"\x00"}


def _bool_input(text: str, typmod: int, context: Context) -> bool:
    word = text.strip(" \t\n\v\f\r").lower()
    if word in BOOLEANS:
        return BOOLEANS[word]
    raise invalid_syntax("boolean", text)


def _bool_output(value: bool, context: Context) -> str:
    return "t" if value else "f"


def _bool_receive(data: bytes, typmod: int, context: Context) -> bool:
    return check_length(data, 1)[0] != 0


def _bool_send(value: bool, context: Context) -> bytes:
    return b"\x01" if value else b"\x00"


# bytea

_ESCAPED = re.compile(rb"\\(\\|[0-3][0-7][0-7])?", re.DOTALL)


def _bytea_input(text: str, typmod: int, context: Context) -> bytes:
    return parse_bytea(text)


def parse_bytea(text: str) -> bytes:
    """Parse bytea input in hex format (`\\x…`, with optional whitespace between pairs) or escape format."""
    if text.startswith("\\x"):
        return parse_hexadecimal(text[2:])
    data = text.encode()

    def unescape(match: re.Match[bytes]) -> bytes:
        escape = match[1]
        if escape is None:
            raise SqlError("22P02", "invalid input syntax for type bytea")
        return b"\\" if escape == b"\\" else bytes([int(escape, 8)])

    return _ESCAPED.sub(unescape, data) if b"\\" in data else data


def parse_hexadecimal(digits: str) -> bytes:
    """Decode pairs of hexadecimal digits, with optional whitespace between pairs. Raises 22023 if invalid."""
    position, length, result = 0, len(digits), bytearray()
    try:
        if digits.isalnum():
            return bytes.fromhex(digits)
    except ValueError:
        pass
    while position < length:
        first = digits[position]
        if first in " \n\t\r":
            position += 1
            continue
        high = _hexadecimal_digit(first)
        position += 1
        if position >= length:
            raise SqlError("22023", "invalid hexadecimal data: odd number of digits")
        result.append(high << 4 | _hexadecimal_digit(digits[position]))
        position += 1
    return bytes(result)


def _hexadecimal_digit(character: str) -> int:
    digit = "0123456789abcdef".find(character.lower())
    if digit < 0:
        raise SqlError("22023", f'invalid hexadecimal digit: "{character}"')
    return digit


_BYTEA_ESCAPES = {byte: chr(byte) if 32 <= byte < 127 else f"\\{byte:03o}" for byte in range(256)} | {92: "\\\\"}
"""The text of each byte in bytea's escape format."""


def format_bytea(value: bytes, style: str) -> str:
    """Format bytea as text. `style` is the value of the `bytea_output` setting, "hex" or "escape"."""
    if style == "hex":
        return "\\x" + value.hex()
    return "".join([_BYTEA_ESCAPES[byte] for byte in value])


def _bytea_output(value: bytes, context: Context) -> str:
    return format_bytea(value, context.bytea_output)


def _bytea_encoder(context: Context) -> Encoder:
    if context.bytea_output == "hex":
        return lambda value: b"\\x" + value.hex().encode()
    return lambda value: format_bytea(value, "escape").encode()


def _bytea_receive(data: bytes, typmod: int, context: Context) -> bytes:
    return bytes(data)


def _bytea_send(value: bytes, context: Context) -> bytes:
    return value


# uuid

_UUID = re.compile(r"[0-9a-fA-F]{4}(?:-?[0-9a-fA-F]{4}){7}\Z")


def parse_uuid(text: str) -> str:
    """Parse a uuid and return its canonical text. Raises 22P02 if it is invalid.

    Braces, upper-case digits and a hyphen after any group of four digits are accepted.
    """
    body = text
    if body.startswith("{"):
        if not body.endswith("}"):
            raise invalid_syntax("uuid", text)
        body = body[1:-1]
    if not _UUID.match(body):
        raise invalid_syntax("uuid", text)
    digits = body.replace("-", "").lower()
    return f"{digits[:8]}-{digits[8:12]}-{digits[12:16]}-{digits[16:20]}-{digits[20:]}"


def _uuid_from_binary(data: bytes) -> str:
    digits = check_length(data, 16).hex()
    return f"{digits[:8]}-{digits[8:12]}-{digits[12:16]}-{digits[16:20]}-{digits[20:]}"


def _uuid_to_binary(value: str) -> bytes:
    return bytes.fromhex(value.replace("-", ""))


# pg_lsn: a value is an int.

_LSN = re.compile(r"([0-9a-fA-F]{1,8})/([0-9a-fA-F]{1,8})\Z")


def _lsn_input(text: str) -> int:
    match = _LSN.match(text)
    if match is None:
        raise invalid_syntax("pg_lsn", text)
    return int(match[1], 16) << 32 | int(match[2], 16)


_TEXT = TypeBehavior(
    _text_input, text_output, _text_receive, _text_send, text_encoder=_text_encoder, binary_encoder=_text_encoder
)


def _with_length(type_name: str, fit: Callable[[str, int, bool], str]) -> TypeBehavior:
    def decoder(typmod: int, context: Context) -> Decoder:
        return decode_utf8 if typmod < _HEADER else lambda data: fit(decode_utf8(data), typmod, False)

    return replace(
        _TEXT,
        text_decoder=decoder,
        binary_decoder=decoder,
        input=lambda text, typmod, context: fit(text, typmod, False),
        receive=lambda data, typmod, context: fit(decode_utf8(data), typmod, False),
        apply_typmod=fit,
        typmod_in=length_modifier(type_name, CHARACTER_LENGTH_MAX, _HEADER),
        typmod_out=_length_out,
    )


BEHAVIORS: dict[int, TypeBehavior] = {
    **dict.fromkeys(
        (oids.TEXT, oids.UNKNOWN, oids.CSTRING, oids.PG_NODE_TREE),
        replace(_TEXT, text_decoder=_text_decoder, binary_decoder=_text_decoder),
    ),
    oids.VARCHAR: _with_length("varchar", varchar_typmod),
    oids.BPCHAR: replace(_with_length("char", bpchar_typmod), sort_key=bpchar_key, hash_key=bpchar_key),
    oids.NAME: simple_behavior(truncate_name, str, _name_receive, str.encode),
    oids.CHAR: replace(
        simple_behavior(
            char_from_text,
            str,
            lambda data: char_from_byte(check_length(data, 1)[0]),
            lambda value: bytes([char_to_byte(value)]),
        ),
        sort_key=char_to_byte,
    ),
    oids.BOOL: TypeBehavior(
        _bool_input,
        _bool_output,
        _bool_receive,
        _bool_send,
        text_encoder=lambda context: _BOOL_TEXT.__getitem__,
        binary_encoder=lambda context: _BOOL_BINARY.__getitem__,
    ),
    oids.BYTEA: TypeBehavior(_bytea_input, _bytea_output, _bytea_receive, _bytea_send, text_encoder=_bytea_encoder),
    oids.UUID: simple_behavior(parse_uuid, str, _uuid_from_binary, _uuid_to_binary),
    oids.TID: simple_behavior(
        tid_input, tid_output, lambda data: struct.unpack(">IH", check_length(data, 6)), tid_send
    ),
    oids.PG_LSN: simple_behavior(
        _lsn_input,
        lambda value: f"{value >> 32:X}/{value & 0xFFFFFFFF:X}",
        lambda data: int.from_bytes(check_length(data, 8)),
        lambda value: value.to_bytes(8),
    ),
    oids.VOID: simple_behavior(lambda text: None, lambda value: "", lambda data: None, lambda value: b""),
}
