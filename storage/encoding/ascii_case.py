"""Case conversion under the C collation: only ASCII letters are converted.

`str.lower` is correct for pure ASCII text and three times as fast as a translation table, so the table is used only for
other text.
"""

from __future__ import annotations

import string

_TO_LOWER = str.maketrans(string.ascii_uppercase, string.ascii_lowercase)
_TO_UPPER = str.maketrans(string.ascii_lowercase, string.ascii_uppercase)


def lower_ascii(text: str) -> str:
    """Convert A–Z to lowercase and leave all other characters unchanged."""
    return text.lower() if text.isascii() else text.translate(_TO_LOWER)


def upper_ascii(text: str) -> str:
    """Convert a–z to uppercase and leave all other characters unchanged."""
    return text.upper() if text.isascii() else text.translate(_TO_UPPER)
