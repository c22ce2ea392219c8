"""Case mapping and character classes of a locale: what PostgreSQL calls LC_CTYPE.

    locale             upper('müßig')   classes of regular expressions
    C, POSIX           MüßIG            ASCII only
    C.UTF-8            MÜßIG            as in glibc
    en_US.UTF-8, …     MÜSSIG           as in glibc
    an ICU locale      MÜSSIG           as in ICU
    PG_C_UTF8          MÜßIG            as Unicode defines them for POSIX
    PG_UNICODE_FAST    MÜSSIG           as Unicode defines them

Unicode data comes from ICU and not from Python, so that nodes with different Python versions compute the same index
keys. ICU is imported on first use, which takes 30 ms. The case mapping of ASCII text does not need it.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import cache, lru_cache, partial
from typing import Any

from storage.encoding.ascii_case import lower_ascii, upper_ascii

Ranges = tuple[tuple[int, int], ...]
"""A set of characters, as ascending (first, last) code points."""

_DOTTED_I = ("tr", "az")
"""The languages in which the case mapping of ASCII letters differs from that of C."""

NAMED = ".named"
"""Ends the name of such a locale of glibc if it is not the default. Only then do regular expressions pair I with ı."""

SIMPLE_UNICODE, FULL_UNICODE = "PG_C_UTF8", "PG_UNICODE_FAST"
BUILTIN_LOCALES = {SIMPLE_UNICODE: "C.UTF-8", FULL_UNICODE: "PG_UNICODE_FAST"}
"""The locales of PostgreSQL's provider `builtin`: each one's name in SQL, by its name in `Locale.ctype`."""

# Each class as an ICU UnicodeSet pattern: (in glibc, in ICU). Classes that are not listed are the same in all locales.
_NO_BREAK = r"[\u00a0\u2007\u202f]"
_GLIBC_SPACE = rf"[[\t-\r[:Z:]]-{_NO_BREAK}]"
_GLIBC_ALNUM = "[[:Alphabetic:][:Nd:]]"
_GLIBC_PRINT = "[^[:Cc:][:Cs:][:Cn:][:Zl:][:Zp:]]"
_CLASSES = {
    "alpha": (f"[{_GLIBC_ALNUM}-[0-9]]", "[:L:]"),
    "digit": ("[0-9]", "[:Nd:]"),
    "alnum": (_GLIBC_ALNUM, "[[:L:][:Nd:]]"),
    "word": (f"[{_GLIBC_ALNUM}_]", "[[:L:][:Nd:]_]"),
    "upper": ("[[:Uppercase:][:Lt:]]", "[:Lu:]"),
    "lower": (r"[[:Lowercase:]\u01c5\u01c8\u01cb\u01f2]", "[:Ll:]"),
    "space": (_GLIBC_SPACE, r"[\t-\r\x1c-\x1f\x85[:Z:]]"),
    "punct": (f"[{_GLIBC_PRINT}-{_GLIBC_SPACE}-{_GLIBC_ALNUM}]", "[:P:]"),
    "print": (_GLIBC_PRINT, "[^[:C:]]"),
    "graph": (f"[{_GLIBC_PRINT}-{_GLIBC_SPACE}]", "[^[:Cc:][:Cf:][:Cs:][:Cn:][:Z:]]"),
}

# The same for the provider builtin, from annex C of Unicode Technical Standard 18: (for POSIX, otherwise).
_UNICODE_GRAPH = "[^[:White_Space:][:Cc:][:Cs:][:Cn:]]"
_UNICODE_CLASSES = {
    "alpha": ("[:Alphabetic:]",) * 2,
    "digit": ("[0-9]", "[:Nd:]"),
    "alnum": ("[[:Alphabetic:]0-9]", _GLIBC_ALNUM),
    "word": ("[[:Alphabetic:]0-9_]", f"[{_GLIBC_ALNUM}_]"),
    "upper": ("[:Uppercase:]",) * 2,
    "lower": ("[:Lowercase:]",) * 2,
    "space": ("[:White_Space:]",) * 2,
    "punct": ("[[[:P:][:S:]]-[:Alphabetic:]]", "[:P:]"),
    "print": (f"[{_UNICODE_GRAPH}[:Zs:]]",) * 2,
    "graph": (_UNICODE_GRAPH,) * 2,
}


@cache
def icu() -> Any:
    """Import and return PyICU."""
    import icu as library

    return library


def is_c(name: str) -> bool:
    """Check whether a locale name is C or POSIX."""
    return name in ("C", "POSIX")


def is_c_utf8(name: str) -> bool:
    """Check whether a locale name is a spelling of C.UTF-8."""
    return name.lower() in ("c.utf8", "c.utf-8") and name[0] == "C"


class CharacterType:
    """The case mapping and the character classes of one locale. Get instances from `character_type`.

    Attributes:
        lower, upper: Map the case of a text.
    """

    def __init__(self, name: str, *, is_icu: bool) -> None:
        self.name, self._is_icu = name, is_icu
        self.has_dotless_i = re.split("[-_.@]", name)[0] in _DOTTED_I
        self.lower: Callable[[str], str] = lower_ascii
        self.upper: Callable[[str], str] = upper_ascii
        if is_c_utf8(name) or name == SIMPLE_UNICODE:
            self.lower = lambda text: text.lower() if text.isascii() else "".join(map(icu().Char.tolower, text))
            self.upper = lambda text: text.upper() if text.isascii() else "".join(map(icu().Char.toupper, text))
        elif self.has_dotless_i:
            self.lower, self.upper = _case_map("toLower", name), _case_map("toUpper", name)
        elif not is_c(name):
            self.lower = lambda text: text.lower() if text.isascii() else _case_map("toLower", name)(text)
            self.upper = lambda text: text.upper() if text.isascii() else _case_map("toUpper", name)(text)

    def lower_each(self, text: str) -> str:
        """Convert a text to lowercase character by character, as the C library does for text search."""
        if is_c(self.name):
            return lower_ascii(text)
        return (text.replace("I", "ı") if self.has_dotless_i else text).replace("İ", "i").replace("Σ", "σ").lower()

    def casefold(self, text: str) -> str:
        """Convert a text to a form in which case makes no difference."""
        if self.name == SIMPLE_UNICODE:
            return "".join(map(icu().Char.foldCase, text))
        return str(icu().CaseMap.fold(text)) if self._is_icu or self.name == FULL_UNICODE else self.lower(text)

    def initcap(self, text: str) -> str:
        """Convert the first letter of each word to uppercase and the others to lowercase."""
        if self._is_icu:
            return _case_map("toTitle", self.name)(text)
        words = _ASCII_WORDS if text.isascii() or is_c(self.name) else word_pattern()
        if self.name in BUILTIN_LOCALES:
            words = _run_of(_UNICODE_CLASSES["alnum"][self.name == FULL_UNICODE])
        return words.sub(lambda word: self._capitalized(word[0]), text)

    def _capitalized(self, word: str) -> str:
        first = self.upper(word[0])
        if self.name == FULL_UNICODE:
            return _case_map("toTitle", self.name)(word[0]) + self.lower(word)[len(self.lower(word[0])) :]
        return (first if len(first) == 1 else word[0]) + self.lower(word)[len(self.lower(word[0])) :]

    def members(self, name: str) -> Ranges | None:
        """Return the characters of a class such as "alpha", or None if they are those of the locale C."""
        if self.name in BUILTIN_LOCALES and name in _UNICODE_CLASSES:
            return _ranges(_UNICODE_CLASSES[name][self.name == FULL_UNICODE])
        return None if is_c(self.name) or name not in _CLASSES else _ranges(_CLASSES[name][self._is_icu])

    def other_cases(self, first: int, last: int) -> str:
        """Return the lowercase and uppercase forms of those characters in a range of code points that have case."""
        if self.name.endswith(NAMED):
            others = character_type("C.utf8").other_cases(first, last)
            pairs = [pair for pair in ("ıI", "iİ") if any(first <= ord(letter) <= last for letter in pair)]
            return re.sub("[ıIiİ]", "", others) + "".join(pairs)
        if is_c(self.name) or last < 128:
            letters = "".join([chr(code) for code in range(first, min(last, 127) + 1) if chr(code).isalpha()])
            return letters.lower() + letters.upper()
        char = icu().Char
        cased = [code for low, high in _ranges("[:CWCM:]") for code in range(max(low, first), min(high, last) + 1)]
        return "".join([chr(char.tolower(code)) + chr(char.toupper(code)) for code in cased])


@lru_cache(maxsize=1024)
def character_type(name: str, is_icu: bool = False) -> CharacterType:
    """Return the `CharacterType` of an operating system's locale name or, with `is_icu`, of an ICU locale."""
    return CharacterType(name, is_icu=is_icu)


ASCII = character_type("C")
_ASCII_WORDS = re.compile("[a-zA-Z0-9]+")


@lru_cache(maxsize=1024)
def _case_map(method: str, name: str) -> Callable[[str], str]:
    return partial(getattr(icu().CaseMap, method), icu().Locale(name.partition(".")[0]))


@cache
def _ranges(pattern: str) -> Ranges:
    return tuple([(ord(first), ord(last)) for first, last in icu().UnicodeSet(pattern).ranges()])


@cache
def _run_of(pattern: str) -> re.Pattern[str]:
    """Return the regular expression for a run of the characters in an ICU UnicodeSet."""
    return re.compile("[" + "".join([rf"\U{first:08x}-\U{last:08x}" for first, last in _ranges(pattern)]) + "]+")


@cache
def word_pattern() -> re.Pattern[str]:
    """Return the pattern of a run of letters and digits, as glibc defines them."""
    return re.compile("[" + "".join([f"{chr(first)}-{chr(last)}" for first, last in _ranges(_GLIBC_ALNUM)]) + "]+")
