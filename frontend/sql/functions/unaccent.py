"""The extension unaccent (PostgreSQL's manual, F.50): texts without accents, for searching."""

from __future__ import annotations

import json
from functools import cache
from importlib.resources import files

from frontend.builtin.registry import scalar


@cache
def _replacements() -> dict[int, str]:
    """By character. The file has them by what they become: {"A": "ÀÁÂ…"}, as a PostgreSQL has answered for each character."""
    groups: dict[str, str] = json.loads(files("frontend.builtin").joinpath("unaccent.json").read_text("utf-8"))
    return {ord(character): plain for plain, characters in groups.items() for character in characters}


@scalar("unaccent.unaccent(text)")
def unaccent(text: str) -> str:
    return text if text.isascii() else text.translate(_replacements())
