"""The dictionary templates simple, snowball and unaccent, which convert a token to a lexeme.

Stems are stored in rows and indexes, so the release of the Snowball library is pinned to that of PostgreSQL 16. Each
template returns at most one lexeme; those that return several (ispell, thesaurus) need files on the server.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from functools import cache
from importlib import import_module
from importlib.resources import files

from frontend.errors import SqlError, unsupported
from frontend.sql.text_search.objects import LANGUAGES, WITH_STOP_WORDS
from frontend.types.character_types import ASCII, CharacterType

Lexize = Callable[[str], str | None]
"""Returns a token's lexeme, "" for a stop word, or None if the dictionary does not know the token."""

_STEMMED_BYTES_MAX = 1000
_PARAMETERS = {
    "simple": ("simple dictionary", {"stopwords", "accept"}),
    "snowball": ("Snowball", {"stopwords", "language"}),
    "unaccent": ("Unaccent", {"rules"}),
}
_BOOLEANS = {"true": True, "on": True, "1": True, "false": False, "off": False, "0": False}


def lexizer(template: str, options: Mapping[str, str], ctype: CharacterType = ASCII) -> Lexize:
    """Return the function of a dictionary. Raises 22023 for invalid options and 0A000 for those that need a file.

    Args:
        ctype: The case mapping of the database's LC_CTYPE.
    """
    if template not in _PARAMETERS:
        raise unsupported(f"the text search template {template}", hint="Use simple, snowball or unaccent.")
    described, known = _PARAMETERS[template]
    for name in options.keys() - known:
        raise SqlError("22023", f'unrecognized {described} parameter: "{name}"')

    # The function returns a lexeme, "" for a stop word, or None for a token that the dictionary does not recognize.
    if template == "unaccent":
        if "rules" not in options:
            raise SqlError("22023", "missing Rules parameter")
        if options["rules"] != "unaccent":
            raise unsupported(f'the rules file "{options["rules"]}"')
        return lambda token: None if (plain := unaccent(token)) == token else plain

    # simple and snowball both lower the case and remove stop words. Only snowball stems.
    stop_words = _stop_words(options["stopwords"]) if "stopwords" in options else frozenset()
    stem = _stemmer(options) if template == "snowball" else None
    accepts = _BOOLEANS.get(options.get("accept", "on").lower())
    if accepts is None:
        raise SqlError("42601", "accept requires a Boolean value")

    def lexize(token: str) -> str | None:
        word = ctype.lower_each(token)
        if not word or word in stop_words:
            return ""
        if stem is not None and len(token.encode()) <= _STEMMED_BYTES_MAX:
            return stem(word) or word
        return word if accepts else None

    return lexize


def _stemmer(options: Mapping[str, str]) -> Callable[[str], str]:
    if "language" not in options:
        raise SqlError("22023", "missing Language parameter")
    language = options["language"].lower()
    if language not in (*LANGUAGES, "porter"):
        message = f'no Snowball stemmer available for language "{options["language"]}" and encoding "UTF8"'
        raise SqlError("42704", message)
    stem: Callable[[str], str] = import_module("snowballstemmer").stemmer(language).stemWord
    return stem


@cache
def _stop_words(language: str) -> frozenset[str]:
    if language not in WITH_STOP_WORDS:
        raise unsupported(f'the stop-word file "{language}"', hint=f"Use one of {', '.join(sorted(WITH_STOP_WORDS))}.")
    lists = json.loads(files("frontend.sql.text_search").joinpath("vendor/stop_words.json").read_bytes())
    return frozenset(lists[language].split())


@cache
def _replacements() -> dict[int, str]:
    """Load the translation table from code point to replacement text.

    The file was recorded from PostgreSQL's result for each character, and is grouped by replacement: {"A": "ÀÁÂ…"}.
    """
    groups: dict[str, str] = json.loads(files("frontend.builtin").joinpath("unaccent.json").read_text("utf-8"))
    return {ord(character): plain for plain, characters in groups.items() for character in characters}


def unaccent(text: str) -> str:
    """Remove accents by the default rules of the unaccent extension."""
    return text if text.isascii() else text.translate(_replacements())
