"""Functions on bytea (PostgreSQL manual, 9.5), digests, and conversions between text and bytes.

Functions that exist for both text and bytea are in `strings`.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import re
import zlib
from functools import cache, partial

from frontend.builtin.registry import scalar
from frontend.errors import SqlError, unsupported
from frontend.evaluation.large_values import check_value_size
from frontend.types import encodings
from frontend.types.characters import decode_utf8, parse_bytea, parse_hexadecimal
from frontend.types.encodings import Encoding, find_encoding
from storage.encoding.ascii_case import lower_ascii

# ── slices and search ───────────────────────────────────────────────────────────────────────────────────────────────


@scalar("byteacat(bytea,bytea)")
def byteacat(left: bytes, right: bytes) -> bytes:
    check_value_size(len(left) + len(right))
    return left + right


@scalar("bit_length(bytea)")
def bit_length(data: bytes) -> int:
    return 8 * len(data)


# ── bytes and bits ──────────────────────────────────────────────────────────────────────────────────────────────────


def _checked_index(index: int, size: int) -> int:
    if not 0 <= index < size:
        raise SqlError("2202E", f"index {index} out of valid range, 0..{size - 1}")
    return index


def _register_integer_casts(type_name: str, sql_name: str, size: int) -> None:
    """Register the casts between an integer type of `size` bytes and its big-endian two's complement."""

    def from_bytes(data: bytes) -> int:
        if len(data) > size:
            raise SqlError("22003", f"{sql_name} out of range")
        return int.from_bytes(data, signed=len(data) == size)  # A shorter value is padded with zeros.

    scalar(f"{type_name}(bytea)")(from_bytes)
    scalar(f"bytea({type_name})")(lambda value: value.to_bytes(size, signed=True))


_register_integer_casts("int2", "smallint", 2)
_register_integer_casts("int4", "integer", 4)
_register_integer_casts("int8", "bigint", 8)


@scalar("get_byte(bytea,int4)")
def get_byte(data: bytes, index: int) -> int:
    return data[_checked_index(index, len(data))]


@scalar("set_byte(bytea,int4,int4)")
def set_byte(data: bytes, index: int, value: int) -> bytes:
    _checked_index(index, len(data))
    return data[:index] + bytes((value & 255,)) + data[index + 1 :]


@scalar("get_bit(bytea,int8)")
def get_bit(data: bytes, index: int) -> int:
    _checked_index(index, 8 * len(data))
    return data[index // 8] >> index % 8 & 1


@scalar("set_bit(bytea,int8,int4)")
def set_bit(data: bytes, index: int, value: int) -> bytes:
    _checked_index(index, 8 * len(data))
    if value not in (0, 1):
        raise SqlError("22023", "new bit must be 0 or 1")
    octet = data[index // 8] & ~(1 << index % 8) | value << index % 8
    return data[: index // 8] + bytes((octet,)) + data[index // 8 + 1 :]


@scalar("bit_count(bytea)")
def bit_count(data: bytes) -> int:
    return int.from_bytes(data, "big").bit_count()


# ── digests ─────────────────────────────────────────────────────────────────────────────────────────────────────────


@scalar("md5(text)")
def md5_of_text(text: str) -> str:
    return hashlib.md5(text.encode(), usedforsecurity=False).hexdigest()


@scalar("md5(bytea)")
def md5(data: bytes) -> str:
    return hashlib.md5(data, usedforsecurity=False).hexdigest()


def _digest(algorithm: str, data: bytes) -> bytes:
    return hashlib.new(algorithm, data).digest()


for _algorithm in ("sha224", "sha256", "sha384", "sha512"):
    scalar(f"{_algorithm}(bytea)")(partial(_digest, _algorithm))
scalar("crc32(bytea)")(zlib.crc32)

_CASTAGNOLI = 0x82F63B78  # the polynomial of CRC-32C, with its bits reversed


@cache
def _crc32c_table() -> list[int]:
    table = list(range(256))
    for _ in range(8):
        table = [value >> 1 ^ _CASTAGNOLI * (value & 1) for value in table]
    return table


@scalar("crc32c(bytea)")
def crc32c(data: bytes) -> int:
    table, remainder = _crc32c_table(), 0xFFFFFFFF
    for octet in data:
        remainder = table[(remainder ^ octet) & 0xFF] ^ remainder >> 8
    return remainder ^ 0xFFFFFFFF


# ── encode and decode ───────────────────────────────────────────────────────────────────────────────────────────────

_BASE64_LINE = 76


_ESCAPES = {octet: f"\\{octet:03o}" for octet in (0, *range(128, 256))} | {ord("\\"): "\\\\"}


@scalar("encode(bytea,text)")
def encode(data: bytes, format_name: str) -> str:
    """Encode `data` as base64 (in lines of 76 characters), hex or escape. Raises 22023 for any other format."""
    name = lower_ascii(format_name)
    if name == "hex":
        return data.hex()
    if name == "escape":
        return data.decode("latin-1").translate(_ESCAPES)
    if name == "base64":
        text = base64.b64encode(data).decode()
        return "\n".join(text[place : place + _BASE64_LINE] for place in range(0, len(text), _BASE64_LINE))
    raise SqlError("22023", f'unrecognized encoding: "{format_name}"')


_BASE64_SYMBOL = re.compile(r"[A-Za-z0-9+/=\s]", re.ASCII)


def _decode_base64(text: str) -> bytes:
    for character in text:
        if character not in " \t\n\r" and not _BASE64_SYMBOL.match(character):
            raise SqlError("22023", f'invalid symbol "{character}" found while decoding base64 sequence')
    symbols = re.sub(r"[ \t\n\r]", "", text)
    body = symbols.rstrip("=")
    padding = len(symbols) - len(body)
    if "=" in body or padding > 2:
        raise SqlError("22023", 'unexpected "=" while decoding base64 sequence')
    if len(symbols) % 4:
        raise SqlError(
            "22023",
            "invalid base64 end sequence",
            hint="Input data is missing padding, is truncated, or is otherwise corrupted.",
        )
    try:
        return binascii.a2b_base64(symbols)
    except binascii.Error:
        raise SqlError("22023", 'unexpected "=" while decoding base64 sequence') from None


@scalar("decode(text,text)")
def decode(text: str, format_name: str) -> bytes:
    name = lower_ascii(format_name)
    if name == "hex":
        return parse_hexadecimal(text)
    if name == "base64":
        return _decode_base64(text)
    if name == "escape":
        if text.startswith("\\x"):  # parse_bytea would interpret this as the hex format.
            raise SqlError("22P02", "invalid input syntax for type bytea")
        return parse_bytea(text)
    raise SqlError("22023", f'unrecognized encoding: "{format_name}"')


# ── character sets ──────────────────────────────────────────────────────────────────────────────────────────────────


def _encoding(name: str, role: str = "") -> Encoding:
    """Look up a character set by name. `role` ("source" or "destination") is used in the error message."""
    encoding = find_encoding(name)
    if encoding is None:
        raise SqlError("22023", f'invalid {role}{" " if role else ""}encoding name "{name}"')
    if encoding.codec is None:
        raise unsupported(f"the character set {encoding.name}")
    return encoding


@scalar("convert_from(bytea,name)")
def convert_from(data: bytes, encoding: str) -> str:
    source = _encoding(encoding, "source")
    return decode_utf8(data) if source.codec == "utf-8" else encodings.decode(data, source)


@scalar("convert_to(text,name)")
def convert_to(text: str, encoding: str) -> bytes:
    return encodings.encode(text, _encoding(encoding, "destination"))


@scalar("convert(bytea,name,name)")
def convert(data: bytes, source: str, destination: str) -> bytes:
    origin = _encoding(source, "source")
    target = _encoding(destination, "destination")
    if origin == target:
        return data
    if "utf-8" not in (origin.codec, target.codec):
        raise unsupported("convert between two encodings that are not UTF8")
    return convert_to(convert_from(data, source), destination)


@scalar("length(bytea,name)")
def length_in_encoding(data: bytes, encoding: str) -> int:
    _encoding(encoding)  # Validate the name first: this function's error message does not say "source".
    return len(convert_from(data, encoding))
