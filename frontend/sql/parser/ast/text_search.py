"""Syntax tree nodes for text search configurations and dictionaries."""

from __future__ import annotations

from typing import Literal

from frontend.sql.parser.ast.base import Option, Statement


class CreateTextSearch(Statement):
    """CREATE TEXT SEARCH CONFIGURATION or DICTIONARY. `kind` is the name of the object kind in lower case."""

    kind: str
    names: list[str]
    options: list[Option]


class AlterTextSearchDictionary(Statement):
    """ALTER TEXT SEARCH DICTIONARY with options. An option without a value is removed."""

    names: list[str]
    options: list[Option]


class AlterTextSearchMapping(Statement):
    """ALTER TEXT SEARCH CONFIGURATION … ADD, ALTER or DROP MAPPING.

    For REPLACE, `dictionaries` has the old and the new dictionary, and an empty `token_types` means all.
    """

    names: list[str]
    action: Literal["add", "alter", "replace", "drop"]
    token_types: list[str] = []
    dictionaries: list[list[str]] = []
    if_exists: bool = False
