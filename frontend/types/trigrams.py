"""Trigram extraction, which pg_trgm uses to compare texts and to index them.

Each word of a text is lower-cased, padded with two spaces in front and one after, and split into all its
three-character substrings. Words consist of letters and digits of any script, as in PostgreSQL with a locale other than
C.
"""

from __future__ import annotations

import re

_WORD = re.compile(r"[^\W_]+")


def words_of(text: str) -> list[list[str]]:
    """Return the trigrams of each word of `text`, in order."""
    return [groups_of(f"  {word} ") for word in _WORD.findall(text.lower())]


def groups_of(text: str) -> list[str]:
    """Return all three-character substrings of `text`, without lower-casing or padding it."""
    return [text[place : place + 3] for place in range(len(text) - 2)]


def trigrams(text: str) -> set[str]:
    """Return the set of trigrams of `text`."""
    return {group for word in words_of(text) for group in word}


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
