"""The type money, in the format of the locale C, which is the only one that `lc_monetary` accepts.

A value is an `int` of cents in the range of bigint.
"""

from __future__ import annotations

import re

from frontend.types.integers import saturating_int
from frontend.types.interface import check_length, invalid_syntax, out_of_range, simple_behavior

_AMOUNT = re.compile(r"\s*+\$?+\s*+([-+(]?+)\s*+\$?+\s*+([\d,]*+)(?>\.((?>,*+\d){0,2}+),*+(\d?+)\d*+)?+", re.ASCII)
"""Matches a prefix of any text. The groups are the sign, the dollars, the cents and the digit that rounds them."""


def parse_money(text: str) -> int:
    """Parse an amount such as `-$1,234.5` or `(12)` into cents. Raises 22P02 or 22003."""
    match = _AMOUNT.match(text)
    assert match is not None
    sign, dollars, fraction, following = match.groups("")
    cents = saturating_int(dollars.replace(",", "") + fraction.replace(",", "").ljust(2, "0")) + (following >= "5")
    rest = text[match.end() :]
    if cents <= 2**63 and rest.strip(" \t\n\v\f\r)-+$"):
        raise invalid_syntax("money", text)
    is_negative = sign in ("-", "(") or "-" in rest
    if cents >= 2**63 + is_negative:
        raise out_of_range("money", text)
    return -cents if is_negative else cents


def format_money(cents: int) -> str:
    """Format an amount, such as `-$1,234.50`."""
    return "{}${:,}.{:02}".format("-" * (cents < 0), *divmod(abs(cents), 100))


BEHAVIOR = simple_behavior(
    parse_money,
    format_money,
    lambda data: int.from_bytes(check_length(data, 8), signed=True),
    lambda cents: cents.to_bytes(8, signed=True),
)
