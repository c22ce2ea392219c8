"""The unaccent extension (PostgreSQL manual, F.50): removes accents from text, for accent-insensitive search."""

from __future__ import annotations

from frontend.builtin.registry import scalar
from frontend.evaluation.context import Context
from frontend.sql.functions.text.text_search import lexize
from frontend.sql.text_search.dictionaries import unaccent

scalar("unaccent.unaccent(text)")(unaccent)


@scalar("unaccent.unaccent(regdictionary,text)", context=True)
def unaccent_by_dictionary(context: Context, dictionary: int, text: str) -> str:
    return (lexize(context, dictionary, text) or [text])[0]
