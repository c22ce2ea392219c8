"""The row keys that the simulated journal clients use.

There are four kinds: accounts, whose total never changes; lists, to which transactions append their ids; registers,
which transactions overwrite with their ids; and bulk rows, which are never read.
"""

from __future__ import annotations

ACCOUNTS = 8
ACCOUNT_START = 100
TOTAL = ACCOUNTS * ACCOUNT_START
LISTS = 4
REGISTERS = 4
LIST_SECONDS = 3.0
"""How long a list stays in use. The time is limited because every read repeats the whole list."""

BANK = b"\0\0\0\x07\0\1"
LIST = b"\0\0\0\x08\0\1"
BULK = b"\0\0\x09\x09\0\1"
REGISTER = b"\0\0\0\x0a\0\1"

ACCOUNT_KEYS = [BANK + b"%d" % number for number in range(ACCOUNTS)]
REGISTER_KEYS = [REGISTER + b"%d" % number for number in range(REGISTERS)]


def list_keys(seconds: float) -> list[bytes]:
    """Return the keys of the lists in use at virtual time `seconds`."""
    generation = int(seconds / LIST_SECONDS)
    return [LIST + b"%d/%d" % (generation, number) for number in range(LISTS)]


def is_account(key: bytes) -> bool:
    """Check whether `key` belongs to an account."""
    return key.startswith(BANK)


def is_list(key: bytes) -> bool:
    """Check whether `key` belongs to a list."""
    return key.startswith(LIST)


def is_register(key: bytes) -> bool:
    """Check whether `key` belongs to a register."""
    return key.startswith(REGISTER)
