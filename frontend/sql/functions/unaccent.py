"""The unaccent extension (PostgreSQL manual, F.50): removes accents from text, for accent-insensitive search."""

from __future__ import annotations

import json
from functools import cache
from importlib.resources import files

from frontend.builtin.registry import scalar


@cache
def _replacements() -> dict[int, str]:
    """Load the translation table from code point to replacement text.

    The file was recorded from PostgreSQL's result for each character, and is grouped by replacement: {"A": "ÀÁÂ…"}.
    """
    groups: dict[str, str] = json.loads(files("frontend.builtin").joinpath("unaccent.json").read_text("utf-8"))
    return {ord(character): plain for plain, characters in groups.items() for character in characters}


@scalar("unaccent.unaccent(text)")
def unaccent(text: str) -> str:
    return text if text.isascii() else text.translate(_replacements())
