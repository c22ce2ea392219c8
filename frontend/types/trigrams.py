"""Trigram extraction, which pg_trgm uses to compare texts and to index them.

Each word of a text is lower-cased, padded with two spaces in front and one after, and split into all its
three-character substrings. Words consist of letters, vowel signs and digits of any script, as in PostgreSQL with a
locale other than C. The words of an index are those of `_WORD`, which has no vowel signs, but has numbers such as ².
"""

from __future__ import annotations

import re
from functools import cache
from itertools import product

from frontend.types.character_types import icu, word_pattern

_WORD = re.compile(r"[^\W_]+")
_INDEXED_AS = {"ı": "ıi", "σ": "σς"}


def words_of(text: str) -> list[list[str]]:
    """Return the trigrams of each word of `text`, in order. Case is mapped one character at a time."""
    pattern = _WORD if text.isascii() else word_pattern()
    return [groups_of(f"  {word} ") for word in pattern.findall(text.replace("İ", "i").replace("Σ", "σ").lower())]


def ascii_only(text: str) -> str:
    """Return `text` with a separator in place of each non-ASCII character, as the locale C reads it."""
    return text.encode("ascii", "replace").decode()


def groups_of(text: str) -> list[str]:
    """Return all three-character substrings of `text`, without lower-casing or padding it."""
    return [text[place : place + 3] for place in range(len(text) - 2)]


def trigrams(text: str) -> set[str]:
    """Return the set of trigrams of `text`."""
    return {group for word in words_of(text) for group in word}


def indexed_trigrams(text: str) -> set[str]:
    """Return the trigrams that an index stores for `text`.

    They follow Unicode's default case mapping, as ILIKE does: İ becomes i and a mark that ends the word, and a final Σ
    becomes ς.
    """
    return {group for word in _WORD.findall(text.lower()) for group in groups_of(f"  {word} ")}


def similar_trigrams(text: str) -> set[bytes] | None:
    """Return UTF-8 prefixes, one of which begins an indexed trigram of each text that is similar outside the locale C.

    Return None if the words of `text` have a character that is not indexed.
    """
    found: set[str] = set()
    for group in trigrams(text) | trigrams(text.replace("I", "ı")):
        if not group.strip().isalnum():
            return None
        for first, second, third in product(*[_INDEXED_AS.get(letter, letter) for letter in group]):
            found.add(first + second + third)
            if first == "i":  # Each i may have been İ.
                found.add(f" {second}{third}")
            if second == "i":
                found.update([f"{first}i ", " i "])
    return {group.rstrip().encode() for group in found} | _number_prefixes()


@cache
def _number_prefixes() -> frozenset[bytes]:
    """Return UTF-8 prefixes of the numbers that begin no word, but hide the beginning of the next one in an index."""
    return frozenset([number.encode()[:2] for number in icu().UnicodeSet("[:No:]")])


def similar_prefixes(text: str) -> set[bytes]:
    """Return UTF-8 prefixes, one of which begins an indexed trigram of each text that is similar in the locale C.

    A word of that locale can be part of a longer indexed word, in which a non-ASCII letter precedes or follows it.
    """
    groups = trigrams(ascii_only(text))
    after_kelvin = {f"k{group[2]}" for group in groups if group[1] == " "}  # The Kelvin sign is indexed as k.
    return {group.rstrip().encode() for group in groups | after_kelvin} | {bytes([lead]) for lead in range(0xC2, 0xF1)}


def pattern_trigrams(pattern: str) -> set[str]:
    """Return the trigrams that every text matching a LIKE or ILIKE pattern must contain.

    A word next to a wildcard may continue on that side, so it is not padded there.
    """
    found: set[str] = set()
    segments = literal_segments(pattern)
    for place, segment in enumerate(segments):
        text = segment.lower()
        for word in _WORD.finditer(text):
            begins = word.start() > 0 or place == 0
            ends = word.end() < len(text) or place == len(segments) - 1
            found.update(groups_of(("  " if begins else "") + word[0] + (" " if ends else "")))
    # The lowercase form of Σ depends on its neighbors, which a wildcard hides.
    return {group for group in found if "σ" not in group and "ς" not in group}


def literal_segments(pattern: str) -> list[str]:
    """Split a LIKE pattern at its wildcards, resolving escapes."""
    segments = [""]
    characters = iter(pattern)
    for character in characters:
        if character in "%_":
            segments.append("")
        else:
            segments[-1] += next(characters, "") if character == "\\" else character
    return segments
