"""The key prefix that serves LIKE 'prefix%' is safe, and the pinned ICU version is the installed one.

Method: ICU's C interface lists all contractions of a collation, which PyICU does not expose. Every text that can be cut
inside one of them, and random texts, must have a key that starts with the key prefix of each of their own prefixes.
"""

from __future__ import annotations

import ctypes
import gc
import weakref
from pathlib import Path
from random import Random

import pytest

from frontend.builtin.registry import COLLATION_KEY, SCALARS, collated_signature
from frontend.sql.functions import collated  # noqa: F401  # registers the implementations
from frontend.types import oids
from frontend.types.character_types import icu
from frontend.types.collations import PINNED_ICU_VERSION
from frontend.types.collators import Collator, icu_version
from storage.catalog.objects import Locale
from storage.encoding.keys import KeyColumn, key_encoder, prefix, row_key_values

LOCALES = ["en-US", "cs", "da", "hu", "ja", "th", "uk", "fr-CA", "en-u-kn", "en-u-ka-shifted", "en-u-kk-kr-cyrl"]
ALPHABET = "acChsSzlL·09 _-éåиИйαเกر中あアー😀\u0301\u0306\u030a\u0323\u0f71\u0f72\u200d\x01\ufffe\uffff"


def test_collated_implementation_is_freed_with_its_signature() -> None:
    """Statements can combine collations in row values without limit, so no table may keep their implementations."""
    signature = collated_signature(COLLATION_KEY, Collator(Locale(icu="en-US")), oids.TEXT)
    key = weakref.ref(SCALARS[signature].call)
    assert key() is not None
    del signature
    gc.collect()
    assert key() is None


def contractions(tag: str) -> list[str]:
    """Return the strings that form one collation element in a locale."""
    libraries = Path(icu().__file__).parent.parent / "pyicu_wheels.libs"
    library = ctypes.CDLL(str(next(libraries.glob("libicui18n*"))))

    def call(name: str, *arguments: object) -> ctypes.c_void_p:
        function = library[f"{name}_{icu_version().partition('.')[0]}"]
        function.restype = ctypes.c_void_p
        return ctypes.c_void_p(function(*arguments))

    status, pattern = ctypes.byref(ctypes.c_int()), ctypes.create_string_buffer(1 << 21)
    found = call("uset_openEmpty")
    call("ucol_getContractionsAndExpansions", call("ucol_open", tag.encode(), status), found, None, 1, status)
    call("uset_toPattern", found, pattern, 1 << 20, 1, status)
    return list(icu().UnicodeSet(pattern.raw.decode("utf-16-le").rstrip("\0")))


def test_the_pinned_version_is_installed() -> None:
    assert icu_version() == PINNED_ICU_VERSION


@pytest.mark.parametrize("tag", LOCALES)
def test_keys_start_with_the_key_prefix_of_every_prefix(tag: str) -> None:
    collator, random = Collator(Locale(icu=tag)), Random(tag)
    listed = contractions(tag)
    assert len(listed) > 1000
    texts = [*["x" + text for text in listed], *["".join(random.choices(ALPHABET, k=5)) for _ in range(1000)]]
    for text in texts:
        key = collator.key(text)
        assert all(key.startswith(collator.key_prefix(text[:end])) for end in range(len(text) + 1)), ascii(text)


@pytest.mark.parametrize("prefix", ["abc", "Mü", "Ива", "中", "user_1"])
def test_ordinary_prefixes_are_not_shortened(prefix: str) -> None:
    collator = Collator(Locale(icu="en-US"))
    assert len(collator.key_prefix(prefix)) > len(collator.key_prefix(prefix[:-1]))


def test_a_change_stream_can_recover_the_text_from_a_row_key() -> None:
    locale = Locale(icu="en-US", version=icu_version())
    columns = [KeyColumn(oids.TEXT, nullable=False, collator=Collator(locale)), KeyColumn(oids.INT4, nullable=False)]
    for text in ("", "Müller", "\x01"):
        key = key_encoder(prefix(1000, 0), columns)([text, 7])
        assert row_key_values(key, [oids.TEXT, oids.INT4], [locale, None]) == [text, 7]
