"""Functions and operators on network addresses: the parts of an inet or cidr, arithmetic, and MAC addresses."""

from __future__ import annotations

import operator
from collections.abc import Callable
from functools import partial

from frontend.builtin.registry import scalar
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.types import network
from frontend.types.network import masked, pack, unpack

_INT8 = 1 << 63

# ── the parts of an address ─────────────────────────────────────────────────────────────────────────────────────────

scalar("host(inet)")(network.host_text)
scalar("text(inet)")(network.full_text)
scalar("abbrev(inet)")(network.inet_text)
scalar("abbrev(cidr)")(network.short_network_text)


@scalar("family(inet)")
def family(value: bytes) -> int:
    return value[0]


@scalar("masklen(inet)")
def masklen(value: bytes) -> int:
    return unpack(value)[1]


@scalar("network(inet)", "cidr(inet)")
def network_of(value: bytes) -> bytes:
    address, length = unpack(value)
    return pack(masked(address, length), length)


@scalar("broadcast(inet)")
def broadcast(value: bytes) -> bytes:
    address, length = unpack(value)
    return pack(_combine(operator.or_, address, _host_mask(address, length)), length)


@scalar("netmask(inet)")
def netmask(value: bytes) -> bytes:
    address, length = unpack(value)
    return pack(masked(b"\xff" * len(address), length), len(address) * 8)


@scalar("hostmask(inet)")
def hostmask(value: bytes) -> bytes:
    address, length = unpack(value)
    return pack(_host_mask(address, length), len(address) * 8)


@scalar("set_masklen(inet,int4)")
def set_masklen(value: bytes, length: int) -> bytes:
    address, _ = unpack(value)
    return pack(address, _checked_length(address, length))


@scalar("set_masklen(cidr,int4)")
def set_network_masklen(value: bytes, length: int) -> bytes:
    address, _ = unpack(value)
    length = _checked_length(address, length)
    return pack(masked(address, length), length)


def _checked_length(address: bytes, length: int) -> int:
    """Validate a mask length and return it. -1 means the full width of the address."""
    widest = len(address) * 8
    if not -1 <= length <= widest:
        raise SqlError("22023", f"invalid mask length: {length}")
    return widest if length == -1 else length


def _host_mask(address: bytes, length: int) -> bytes:
    return ((1 << len(address) * 8 - length) - 1).to_bytes(len(address), "big")


def _combine(operation: Callable[[int, int], int], left: bytes, right: bytes) -> bytes:
    return operation(int.from_bytes(left, "big"), int.from_bytes(right, "big")).to_bytes(len(left), "big")


# ── containment ─────────────────────────────────────────────────────────────────────────────────────────────────────


def _contains(outer: bytes, inner: bytes, *, strictly: bool) -> bool:
    if outer[0] != inner[0]:
        return False
    (address, length), (other, other_length) = unpack(outer), unpack(inner)
    if length > other_length or (strictly and length == other_length):
        return False
    return masked(address, length) == masked(other, length)


@scalar("network_sup(inet,inet)", commuted="network_sub(inet,inet)")
def contains(left: bytes, right: bytes) -> bool:
    return _contains(left, right, strictly=True)


@scalar("network_supeq(inet,inet)", commuted="network_subeq(inet,inet)")
def contains_or_equals(left: bytes, right: bytes) -> bool:
    return _contains(left, right, strictly=False)


@scalar("network_overlap(inet,inet)")
def overlaps(left: bytes, right: bytes) -> bool:
    return _contains(left, right, strictly=False) or _contains(right, left, strictly=False)


@scalar("inet_same_family(inet,inet)")
def same_family(left: bytes, right: bytes) -> bool:
    return left[0] == right[0]


@scalar("inet_merge(inet,inet)")
def merge(left: bytes, right: bytes) -> bytes:
    """Return the smallest network that contains both. Raises 22023 if their address families differ."""
    if left[0] != right[0]:
        raise SqlError("22023", "cannot merge addresses from different families")
    (address, length), (other, other_length) = unpack(left), unpack(right)
    length = min(length, other_length)
    difference = int.from_bytes(_combine(operator.xor, address, other), "big")
    length = min(length, len(address) * 8 - difference.bit_length())
    return pack(masked(address, length), length)


# ── arithmetic ──────────────────────────────────────────────────────────────────────────────────────────────────────


@scalar("inetnot(inet)")
def inet_not(value: bytes) -> bytes:
    address, length = unpack(value)
    return pack(_combine(operator.xor, address, b"\xff" * len(address)), length)


def _bitwise(name: str, word: str, operation: Callable[[int, int], int]) -> None:
    def combine(left: bytes, right: bytes) -> bytes:
        if left[0] != right[0]:
            raise SqlError("22023", f"cannot {word} inet values of different sizes")
        (address, length), (other, other_length) = unpack(left), unpack(right)
        return pack(_combine(operation, address, other), max(length, other_length))

    scalar(name)(combine)


_bitwise("inetand(inet,inet)", "AND", operator.and_)
_bitwise("inetor(inet,inet)", "OR", operator.or_)


@scalar("inetpl(inet,int8)", commuted="int8pl_inet(int8,inet)")
def _moved(value: bytes, by: int) -> bytes:
    address, length = unpack(value)
    moved = int.from_bytes(address, "big") + by
    if moved < 0 or moved >> len(address) * 8:
        raise _out_of_range()
    return pack(moved.to_bytes(len(address), "big"), length)


def _out_of_range() -> SqlError:
    return SqlError("22003", "result is out of range")


@scalar("inetmi_int8(inet,int8)")
def subtract(value: bytes, by: int) -> bytes:
    if by == -(2**63):  # Negating this value would overflow int8.
        raise SqlError("22003", "result is out of range")
    return _moved(value, -by)


@scalar("inetmi(inet,inet)")
def difference(left: bytes, right: bytes) -> int:
    if left[0] != right[0]:
        raise SqlError("22023", "cannot subtract inet values of different sizes")
    result = int.from_bytes(unpack(left)[0], "big") - int.from_bytes(unpack(right)[0], "big")
    if left[0] == 6:
        # PostgreSQL's arithmetic wraps around at the end of the address space.
        result = (result + (1 << 127)) % (1 << 128) - (1 << 127)
    if not -_INT8 <= result < _INT8:
        raise _out_of_range()
    return result


# ── the session's addresses ─────────────────────────────────────────────────────────────────────────────────────────


@scalar("inet_client_addr()", context=True)
def client_address(context: Context) -> bytes | None:
    return network.peer_address(context.system.own_login().client_address)


@scalar("inet_client_port()", context=True)
def client_port(context: Context) -> int | None:
    return context.system.own_login().client_port


@scalar("inet_server_addr()", context=True)
def server_address(context: Context) -> bytes | None:
    return network.peer_address(context.system.own_login().server_address)


@scalar("inet_server_port()", context=True)
def server_port(context: Context) -> int | None:
    return context.system.own_login().server_port


# ── MAC addresses ───────────────────────────────────────────────────────────────────────────────────────────────────


@scalar("trunc(macaddr)", "trunc(macaddr8)")
def manufacturer(value: bytes) -> bytes:
    """Keep the first three bytes (the manufacturer prefix) and set the rest to zero."""
    return value[:3].ljust(len(value), b"\0")


@scalar("macaddr_not(macaddr)", "macaddr8_not(macaddr8)")
def mac_not(value: bytes) -> bytes:
    return _combine(operator.xor, value, b"\xff" * len(value))


scalar("macaddr_and(macaddr,macaddr)", "macaddr8_and(macaddr8,macaddr8)")(partial(_combine, operator.and_))
scalar("macaddr_or(macaddr,macaddr)", "macaddr8_or(macaddr8,macaddr8)")(partial(_combine, operator.or_))


@scalar("macaddr8_set7bit(macaddr8)")
def set_seventh_bit(value: bytes) -> bytes:
    """Set the seventh bit, giving the modified EUI-64 form used in IPv6 interface identifiers."""
    return bytes((value[0] | 2,)) + value[1:]


scalar("macaddr8(macaddr)")(network.widen_mac)


@scalar("macaddr(macaddr8)")
def narrow(value: bytes) -> bytes:
    if value[3:5] != b"\xff\xfe":
        raise SqlError(
            "22003",
            "macaddr8 data out of range to convert to macaddr",
            hint="Only addresses that have FF and FE as values in the 4th and 5th bytes from the left, for example "
            "xx:xx:xx:ff:fe:xx:xx:xx, are eligible to be converted from macaddr8 to macaddr.",
        )
    return value[:3] + value[5:]
