"""Long IN lists of parameters, which ORMs send with another length each time, as one array parameter each.

    … WHERE a IN ($1::INTEGER, $2::INTEGER, …, $9::INTEGER) LIMIT $10      the client's text
    … WHERE a IN ($1) LIMIT $2                                             the template, in which $1 is an array

The template is planned like a statement with a list of literals (`fingerprint`). The client still sees its own
parameters, so their types and values are converted on the way (`frontend.services.plans.parameter_lists`). A list
qualifies if its parameters are consecutive, occur nowhere else, and all have the same cast or none.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import NamedTuple

from frontend.sql.parser import ast
from frontend.sql.parser.fingerprint import LIST_ITEMS_MIN, without_comments
from frontend.sql.parser.statements import Parsed, parse
from storage.optimizations import ENABLED

PARAMETERS_MAX = 65535
LISTS_MAX = 16

_SPACE = r"[ \t\n\r]*"
_QUOTED_LIST_OR_PARAMETER = re.compile(
    rf"""'[^']*'|"[^"]*"|\$(?P<number>[0-9]+)|\({_SPACE}\$(?P<first>[0-9]+)(?P<cast>(?:::\w+(?: \w+)*)?)"""
    rf"""(?:,{_SPACE}\$[0-9]+(?P=cast)){{{LIST_ITEMS_MIN - 1},}}{_SPACE}\)"""
)
_ENDS_WITH_IN = re.compile(rf"\b[iI][nN]{_SPACE}$")
_NUMBERS = re.compile(r"\$([0-9]+)")
# A backslash or comment may hide a quote. A dollar sign may also begin a quote or be part of a name.
_UNUSUAL = re.compile(r"[\\$/-](?:(?<=\\)|(?<=-)-|(?<=/)\*|(?<=\$)(?:(?![0-9]{1,5}\b)|(?<=[\w$\x80-\U0010ffff].)))")


class ParameterList(NamedTuple):
    """One IN list.

    Attributes:
        start, stop: The slice of the client's parameters that it consists of.
        number: The number of the template's parameter that stands for it.
        cast: The name of the type to which each item is cast, or "".
    """

    start: int
    stop: int
    number: int
    cast: str


class ParameterLists(NamedTuple):
    """A statement with long IN lists of parameters.

    Attributes:
        template: The text without comments, with one parameter for each list.
        lists: The lists, by ascending parameter number.
    """

    template: str
    lists: tuple[ParameterList, ...]

    @property
    def key(self) -> str:
        """Return the text under which the template is cached. No statement has this text, because it contains NUL."""
        return f"{self.template}\0{[each.number for each in self.lists]}"

    def gathered[Item](self, items: Sequence[Item]) -> list[Item | list[Item]]:
        """Convert one item for each of the client's parameters to one for each of the template's."""
        found: list[Item | list[Item]] = [*items]
        for each in reversed(self.lists):
            found[each.start : each.stop] = [[*items[each.start : each.stop]]]
        return found


def find_lists(sql: str) -> ParameterLists | None:
    """Return the long IN lists of parameters in `sql`, or None if there is none or one does not qualify."""
    if sql.count("$") < LIST_ITEMS_MIN or not ENABLED.list_lifting or not _may_have_list(sql):
        return None
    text = without_comments(sql)
    if _UNUSUAL.search(text):
        return None

    # Each list must follow IN and have consecutive numbers that no other list has, so that it is a slice of the values.
    matches = [match for match in _QUOTED_LIST_OR_PARAMETER.finditer(text) if match["number"] or match["first"]]
    lists: list[ParameterList] = []
    for match in sorted([match for match in matches if match["first"]], key=lambda match: int(match["first"])):
        numbers, start = _NUMBERS.findall(match[0]), int(match["first"]) - 1
        stop = start + len(numbers)
        if not _ENDS_WITH_IN.search(text, max(match.start() - 20, 0), match.start()) or len(lists) == LISTS_MAX:
            return None
        if start < (lists[-1].stop if lists else 0) or [*map(int, numbers)] != [*range(start + 1, stop + 1)]:
            return None
        lists.append(ParameterList(start, stop, _renumbered(start + 1, lists), match["cast"][2:]))
    if not lists or lists[-1].stop > PARAMETERS_MAX:
        return None

    # Rewrite the text, with one parameter for each list and the others renumbered. An item that is also used outside
    # its list would have no number.
    pieces, end = [], 0
    for match in matches:
        number = int(match["number"] or match["first"])
        if match["number"] and (number > PARAMETERS_MAX or any(each.start < number <= each.stop for each in lists)):
            return None
        parameter = f"${_renumbered(number, lists)}"
        pieces += [text[end : match.start()], parameter if match["number"] else f"({parameter})"]
        end = match.end()
    return ParameterLists("".join([*pieces, text[end:]]), tuple(lists))


_may_have_list = re.compile(rf"\((?:(?<=[iI][nN]\()|(?<=[iI][nN] \()){_SPACE}\$[0-9]+[,:]").search


def _renumbered(number: int, lists: Sequence[ParameterList]) -> int:
    return number - sum([each.stop - each.start - 1 for each in lists if each.stop < number])


def parse_lists(found: ParameterLists) -> list[Parsed]:
    """Parse the template like `parse`, and mark the parameters that stand for lists."""
    parsed = parse(found.template)
    numbers = {each.number for each in found.lists}
    for each in parsed:
        for node in ast.nodes(each.statement):
            if isinstance(node, ast.Parameter) and node.number in numbers:
                node.lifted = "string[]"  # Like that of a list of strings, its type is inferred unless it is declared.
    return parsed
