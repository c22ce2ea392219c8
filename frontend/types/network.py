"""The network address types inet, cidr, macaddr and macaddr8.

An inet value is a byte string that sorts in PostgreSQL's order, so rows, keys, sorting and hashing use it unchanged:

    family (4 or 6) | network address | mask length | full address       10 or 34 bytes

Values are ordered by network, then by mask length with the shorter first, then by host. cidr has the same layout, with
no bits set to the right of the mask. A MAC address is its 6 or 8 bytes.
"""

from __future__ import annotations

import socket
from collections.abc import Callable
from functools import partial
from string import hexdigits
from typing import Literal

from frontend.errors import SqlError
from frontend.types import oids
from frontend.types.integers import saturating_int
from frontend.types.interface import TypeBehavior, check_length, invalid_syntax, malformed_binary, simple_behavior

_WIDTHS = {4: 4, 6: 16}  # Address size in bytes, by family.
_WIRE_FAMILIES = {4: 2, 6: 3}
_HEX = frozenset(hexdigits)


def pack(address: bytes, mask_length: int) -> bytes:
    """Build an inet value from an address of 4 or 16 bytes and a mask length."""
    return bytes((4 if len(address) == 4 else 6,)) + masked(address, mask_length) + bytes((mask_length,)) + address


def unpack(value: bytes) -> tuple[bytes, int]:
    """Return (address, mask length) of an inet value."""
    width = _WIDTHS[value[0]]
    return value[-width:], value[width + 1]


def masked(address: bytes, mask_length: int) -> bytes:
    """Return the address with the bits to the right of the mask cleared."""
    host_bits = len(address) * 8 - mask_length
    return (int.from_bytes(address, "big") >> host_bits << host_bits).to_bytes(len(address), "big")


# ── text ────────────────────────────────────────────────────────────────────────────────────────────────────────────


def parse(text: str, kind: Literal["inet", "cidr"]) -> bytes:
    """Parse an inet or cidr. Raises 22P02 if it is invalid, or a cidr with bits set to the right of its mask."""
    body, slash, mask = text.partition("/")
    if ":" in body:
        address = _parse_v6(body)
        if mask != "0" and mask.startswith("0"):  # PostgreSQL accepts leading zeros only in an IPv4 mask.
            raise invalid_syntax(kind, text)
        length = _number(mask, 128) if slash else 128
    else:
        length = None if not slash else _number(mask, 32)
        if slash and length is None:
            raise invalid_syntax(kind, text)
        address, length = _parse_v4_network(body, length) if kind == "cidr" else _parse_v4(body, length)
    if address is None or length is None:
        raise invalid_syntax(kind, text)
    if kind == "cidr" and masked(address, length) != address:
        raise SqlError("22P02", f'invalid cidr value: "{text}"', detail="Value has bits set to right of mask.")
    return pack(address, length)


def _number(digits: str, highest: int) -> int | None:
    if not digits.isascii() or not digits.isdigit():
        return None
    value = saturating_int(digits)
    return value if value <= highest else None


def _octets(parts: list[str]) -> bytes | None:
    numbers = [number for part in parts if (number := _number(part, 255)) is not None]
    return bytes(numbers) if len(numbers) == len(parts) <= 4 else None


def _parse_v4(body: str, length: int | None) -> tuple[bytes | None, int | None]:
    """Parse an IPv4 inet into (address, mask length). Octets that the mask does not cover may be omitted."""
    octets = _octets(body.removesuffix(".").split("."))
    if octets is None:
        return None, None
    if length is None:
        length = 32 if len(octets) == 4 else None
    elif length // 8 > len(octets):
        return None, None
    return octets.ljust(4, b"\0"), length


_CLASS_MASKS = ((240, 32), (224, 8), (192, 24), (128, 16), (0, 8))
"""The lowest first octet and the default mask length of the IPv4 network classes E, D, C, B and A."""


def _parse_v4_network(body: str, length: int | None) -> tuple[bytes | None, int | None]:
    """Parse an IPv4 cidr, in decimal or hexadecimal, into (address, mask length).

    Without an explicit mask, the length follows from the network class and the number of octets written.
    """
    if body[:2].lower() == "0x":
        digits = body[2:]
        if not digits or not set(digits) <= _HEX or len(digits) > 8:
            return None, None
        octets: bytes | None = bytes.fromhex(digits + "0" * (len(digits) % 2))
    else:
        octets = _octets(body.split("."))
    if octets is None:
        return None, None
    if length is None:
        first = octets[0]
        by_class = next(mask_length for lowest, mask_length in _CLASS_MASKS if first >= lowest)
        length = max(by_class, len(octets) * 8)
        if length == 8 and first == 224:
            length = 4
    return octets.ljust(4, b"\0"), length


def _parse_v6(body: str) -> bytes | None:
    head, dot, _ = body.partition(".")
    if dot and ":" in head:
        # The last 32 bits are written as an IPv4 address. Missing octets are 0.
        start = head.rindex(":") + 1
        parts = body[start:].split(".")
        if any(part.startswith("0") and part != "0" for part in parts):
            return None
        octets = _octets(parts)
        if octets is None:
            return None
        octets = octets.ljust(4, b"\0")
        body = f"{body[:start]}{octets[:2].hex()}:{octets[2:].hex()}"
    try:
        return socket.inet_pton(socket.AF_INET6, body)
    except OSError, UnicodeEncodeError, ValueError:
        return None


def host_text(value: bytes) -> str:
    """Format the address without its mask length."""
    address, _ = unpack(value)
    if len(address) == 4:
        return ".".join(map(str, address))
    words = [int.from_bytes(address[place : place + 2], "big") for place in range(0, 16, 2)]
    start, length = _longest_zeros(words, 2)
    tail = [f"{word:x}" for word in words]
    if start == 0 and (length == 6 or (length == 5 and words[5] == 0xFFFF)):
        tail[6:] = [".".join(map(str, address[12:]))]
    if not length:
        return ":".join(tail)
    return f"{':'.join(tail[:start])}::{':'.join(tail[start + length :])}"


def _longest_zeros(words: list[int], least: int) -> tuple[int, int]:
    """Return (start, length) of the first longest run of zeros, or (0, 0) if it is shorter than `least`."""
    best = (0, 0)
    start = 0
    for place, word in enumerate([*words, 1]):
        if word:
            if place - start > best[1]:
                best = (start, place - start)
            start = place + 1
    return best if best[1] >= least else (0, 0)


def full_text(value: bytes) -> str:
    """Format the address with its mask length, as the cast to text does."""
    return f"{host_text(value)}/{unpack(value)[1]}"


def inet_text(value: bytes) -> str:
    """Format an inet, omitting the mask length if it covers the whole address."""
    address, length = unpack(value)
    return host_text(value) if length == len(address) * 8 else full_text(value)


def short_network_text(value: bytes) -> str:
    """Implement abbrev(cidr): format a network without the trailing parts that lie outside the mask."""
    address, length = unpack(value)
    if len(address) == 4:
        return f"{'.'.join(map(str, address[: max((length + 7) // 8, 1)]))}/{length}"
    if not length:
        return "::/0"
    shown = max((length + 15) // 16, 2)
    words = [int.from_bytes(address[place : place + 2], "big") for place in range(0, shown * 2, 2)]
    start, count = _longest_zeros(words, 1)
    tail = [f"{word:x}" for word in words]
    if shown > 6 and start == 0 and (count == 6 or (count == 5 and words[5] == 0xFFFF)):
        # An embedded IPv4 address is dotted, and shows the octets that the mask reaches, but at least two.
        octets = max((length + 7) // 8 - 12, 2)
        tail[6:] = [".".join(map(str, address[12 : 12 + octets]))]
    text = f"{':'.join(tail[:start])}::{':'.join(tail[start + count :])}" if count else ":".join(tail)
    return f"{text}/{length}"


def peer_address(address: str | None) -> bytes | None:
    """Convert a socket's peer address to inet, dropping any IPv6 zone. Return None for a Unix socket."""
    return None if address is None else parse(address.partition("%")[0], "inet")


# ── binary ──────────────────────────────────────────────────────────────────────────────────────────────────────────


def _send(value: bytes, is_cidr: bool) -> bytes:
    address, length = unpack(value)
    return bytes((_WIRE_FAMILIES[value[0]], length, is_cidr, len(address))) + address


def _receive(data: bytes, kind: Literal["inet", "cidr"]) -> bytes:
    if len(data) < 4:
        raise malformed_binary("insufficient data left in message")
    family, length, _, width = data[:4]
    address = data[4:]
    if family not in (2, 3):
        raise SqlError("22P03", f'invalid address family in external "{kind}" value')
    expected = 4 if family == 2 else 16
    if length > expected * 8:
        raise SqlError("22P03", f'invalid bits in external "{kind}" value')
    if width != expected:
        raise SqlError("22P03", f'invalid length in external "{kind}" value')
    check_length(address, expected)
    if kind == "cidr" and masked(address, length) != address:
        raise SqlError("22P03", 'invalid external "cidr" value', detail="Value has bits set to right of mask.")
    return pack(address, length)


# ── MAC addresses ───────────────────────────────────────────────────────────────────────────────────────────────────


def parse_mac(text: str) -> bytes:
    """Parse a macaddr: six numbers separated by colons or hyphens, or hex digits in one, two or three groups."""
    body = text.strip()

    # The notations are tried in the order of PostgreSQL's `macaddr_in`.
    for separator, groups in ((":", 6), ("-", 6), (":", 2), ("-", 2), (".", 3), ("-", 3), ("", 1)):
        parts = body.split(separator) if separator else [body]
        if len(parts) != groups or not all(part and set(part) <= _HEX for part in parts):
            continue

        # A group such as 08002b holds several octets. PostgreSQL reads up to two digits for each, so only the last
        # octet of a group may have a single digit.
        if groups < 6:
            each = 6 // groups
            if any(not each * 2 - 1 <= len(part) <= each * 2 for part in parts):
                continue
            parts = [part[place : place + 2] for part in parts for place in range(0, each * 2, 2)]

        # With six groups, a number can have any length.
        numbers = [int(part, 16) for part in parts]
        if max(numbers) > 255:
            raise SqlError("22003", f'invalid octet value in "macaddr" value: "{text}"')
        return bytes(numbers)
    raise invalid_syntax("macaddr", text)


def parse_mac8(text: str) -> bytes:
    """Parse a macaddr8: pairs of hex digits with at most one kind of separator. Six bytes are widened to eight."""
    body = text.strip()
    separators = set(body) - _HEX
    if len(separators) > 1 or not separators <= set(":-."):
        raise invalid_syntax("macaddr8", text)
    groups = body.split(separators.pop()) if separators else [body]
    digits = "".join(groups)
    if any(not group or len(group) % 2 for group in groups) or len(digits) not in (12, 16):
        raise invalid_syntax("macaddr8", text)
    return widen_mac(bytes.fromhex(digits))


def widen_mac(value: bytes) -> bytes:
    """Return a MAC address as eight bytes, inserting FF FE in the middle of a six-byte address."""
    return value if len(value) == 8 else value[:3] + b"\xff\xfe" + value[3:]


def _mac8_receive(data: bytes) -> bytes:
    return widen_mac(data) if len(data) == 6 else check_length(data, 8)


def _address(kind: Literal["inet", "cidr"], write: Callable[[bytes], str]) -> TypeBehavior:
    return simple_behavior(
        partial(parse, kind=kind), write, partial(_receive, kind=kind), partial(_send, is_cidr=kind == "cidr")
    )


BEHAVIORS: dict[int, TypeBehavior] = {
    oids.INET: _address("inet", inet_text),
    oids.CIDR: _address("cidr", full_text),
    oids.MACADDR: simple_behavior(parse_mac, lambda value: value.hex(":"), lambda data: check_length(data, 6), bytes),
    oids.MACADDR8: simple_behavior(parse_mac8, lambda value: value.hex(":"), _mac8_receive, bytes),
}
