"""pgcrypto's crypt and gen_salt. The system's libcrypt does the hashing, with the same results as in PostgreSQL.

Every Linux distribution includes libcrypt. If it is missing, crypt raises 0A000.
"""

from __future__ import annotations

import ctypes
import os
from collections.abc import Callable
from functools import cache

from frontend.builtin.registry import scalar
from frontend.errors import SqlError, unsupported
from frontend.evaluation.large_values import call_costly
from storage.encoding.ascii_case import lower_ascii

_DIGITS = "./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
_BLOWFISH_DIGITS = "./ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789"
_BLOWFISH = ("$2a$", "$2x$")
_ROUND_BYTES = 8 << 10
"""The cost of one Blowfish round, expressed as a value size for `call_costly`. 128 rounds take about 10 ms."""


@cache
def _library() -> Callable[[bytes, bytes], bytes | None]:
    try:
        function = ctypes.CDLL("libcrypt.so.1").crypt
    except OSError:
        raise unsupported("function crypt(text, text)", hint="This machine has no libcrypt.so.1.") from None
    function.restype = ctypes.c_char_p
    function.argtypes = (ctypes.c_char_p, ctypes.c_char_p)
    found: Callable[[bytes, bytes], bytes | None] = function
    return found


@scalar("pgcrypto.crypt(text,text)")
def crypt(password: str, salt: str) -> str:
    rounds = 1 << int(salt[4:6]) if salt.startswith(_BLOWFISH) and salt[4:6].isdecimal() else 0
    result = None
    if not salt.startswith("$") or salt.startswith((*_BLOWFISH, "$1$")):
        result = call_costly(_ROUND_BYTES * rounds, _library(), password.encode(), salt.encode())
    if result is None or result.startswith(b"*"):
        raise SqlError("22023", "invalid salt")
    return result.decode()


@scalar("pgcrypto.gen_salt(text)")
def gen_salt(kind: str) -> str:
    return gen_salt_with_rounds(kind, 0)


@scalar("pgcrypto.gen_salt(text,int4)")
def gen_salt_with_rounds(kind: str, rounds: int) -> str:
    """Generate a random salt for the algorithm `kind`. A `rounds` of 0 selects the algorithm's default."""
    match lower_ascii(kind):
        case "bf" if rounds == 0 or 4 <= rounds <= 31:
            return f"$2a${rounds or 6:02d}${_blowfish_text(os.urandom(16))}"
        case "md5" if rounds in (0, 1000):
            return "$1$" + _text(os.urandom(3)) + _text(os.urandom(3))
        case "xdes" if rounds == 0 or (0 < rounds < 1 << 24 and rounds % 2):
            return "_" + _text((rounds or 725).to_bytes(3, "little")) + _text(os.urandom(3))
        case "des" if rounds in (0, 25):
            return _text(os.urandom(3))[:2]
        case "bf" | "md5" | "xdes" | "des":
            raise SqlError("22023", "gen_salt: Incorrect number of rounds")
    raise SqlError("22023", "gen_salt: Unknown salt algorithm")


def _text(data: bytes) -> str:
    """Encode three bytes as four crypt base-64 digits, least significant first."""
    number = int.from_bytes(data, "little")
    return "".join([_DIGITS[number >> shift & 63] for shift in (0, 6, 12, 18)])


def _blowfish_text(data: bytes) -> str:
    """Encode 16 bytes in bcrypt's base-64 alphabet, without padding."""
    number = int.from_bytes(data) << 4
    return "".join([_BLOWFISH_DIGITS[number >> shift & 63] for shift in range(126, -1, -6)])
