"""TPC-C table sizes, and random values generated as the specification requires (clauses 2.1.6 and 4.3.2)."""

from __future__ import annotations

import random
import string
from dataclasses import dataclass

import psycopg

SYLLABLES = ("BAR", "OUGHT", "ABLE", "PRI", "PRES", "ESE", "ANTI", "CALLY", "ATION", "EING")
LAST_NAMES = 1000

_SHIFTS = {255: 157, 1023: 259, 8191: 7911}
"""The run-time constant C of NURand for each A."""
LOADED_SHIFT = 67
"""The constant C for last names at load time.

It must differ from the run-time C by 65 to 119, excluding 96 and 112 (clause 2.1.6.1).
"""

_TEXT_LENGTH = 1 << 16


@dataclass(frozen=True)
class Scale:
    """The table sizes. The defaults are those of the specification, and tests use smaller ones.

    Attributes:
        districts: Districts per warehouse.
        customers: Customers per district, each with one initial order.
        items: Number of items. Every warehouse stocks all of them.
    """

    warehouses: int = 1
    districts: int = 10
    customers: int = 3000
    items: int = 100_000

    @property
    def delivered(self) -> int:
        """Return the number of orders per district that are initially delivered."""
        return self.customers * 7 // 10

    @classmethod
    def of(cls, connection: psycopg.Connection[tuple[object, ...]]) -> Scale:
        """Read the scale from the tables on a server."""
        found = connection.execute(
            "SELECT (SELECT max(w_id) FROM warehouse), (SELECT max(d_id) FROM district), "
            "(SELECT max(c_id) FROM customer WHERE c_w_id = 1 AND c_d_id = 1), (SELECT max(i_id) FROM item)"
        ).fetchone()
        assert found is not None
        return cls(*(int(str(count)) for count in found))


def last_name(number: int) -> str:
    """Return the last name for a number from 0 to 999: one syllable per digit."""
    return SYLLABLES[number // 100] + SYLLABLES[number // 10 % 10] + SYLLABLES[number % 10]


class TpccRandom(random.Random):
    """A random number generator with TPC-C's value distributions."""

    def __init__(self, seed: int | str | None = None) -> None:
        super().__init__(seed)
        self._text = "".join(self.choices(string.ascii_letters + string.digits, k=_TEXT_LENGTH))

    def nonuniform(self, spread: int, low: int, high: int, shift: int | None = None) -> int:
        """Return NURand(spread, low, high), a skewed distribution. `shift` overrides the constant C."""
        mixed = self.randint(0, spread) | self.randint(low, high)
        return (mixed + (_SHIFTS[spread] if shift is None else shift)) % (high - low + 1) + low

    def text(self, shortest: int, longest: int = 0) -> str:
        """Return a random alphanumeric string with a length from `shortest` to `longest`.

        It is sliced from one long random string, because generating each character would dominate the load time.
        """
        start = int(self.random() * (_TEXT_LENGTH - 512))
        length = shortest if longest <= shortest else shortest + int(self.random() * (longest - shortest + 1))
        return self._text[start : start + length]

    def digits(self, length: int) -> str:
        """Return a string of `length` random digits."""
        return f"{self.randrange(10**length):0{length}}"

    def data(self) -> str:
        """Return a value for i_data or s_data. Ten percent of the values contain "ORIGINAL"."""
        text = self.text(26, 50)
        if self.random() >= 0.1:
            return text
        place = self.randint(0, len(text) - 8)
        return text[:place] + "ORIGINAL" + text[place + 8 :]

    def last_name_number(self, scale: Scale) -> int:
        """Return the number of a last name that exists at this scale."""
        return self.nonuniform(255, 0, min(scale.customers, LAST_NAMES) - 1)
