"""A node that reports which parts of each statement were never read.

Run it with `python -m tests.frontend.sql.watched_node start …`.

Every syntax tree class records which of its fields are read while a statement runs. Reads by the parser and by generic
code that iterates over all fields do not count. When the next statement is parsed, the node reports the fields of the
previous one that the client set (they differ from their defaults) but that were not read. It appends one JSON line per
statement to the file named by the environment variable TEST_UNREAD.
"""

from __future__ import annotations

import json
import os
import sys
from pathlib import Path
from types import ModuleType
from typing import Any

import msgspec

from deploy.tools.cli import main as cli
from frontend.services.plans import plan_service
from frontend.sql.parser import ast, commands
from frontend.sql.parser.statements import Parsed

_reads: set[tuple[type, str]] = set()
_last: list[tuple[str, list[Parsed]]] = []


def _watch(kind: type[ast.Node]) -> None:
    fields = frozenset(kind.__struct_fields__)

    def read(self: ast.Node, name: str) -> Any:
        if name in fields:
            code = sys._getframe(1).f_code
            if "__struct_fields__" not in code.co_names and "/parser" not in code.co_filename:
                _reads.add((type(self), name))
        return object.__getattribute__(self, name)

    kind.__getattribute__ = read  # type: ignore[assignment,method-assign]


def _unread(node: Any, found: dict[str, str]) -> None:
    if isinstance(node, list | tuple):
        for item in node:
            _unread(item, found)
    elif isinstance(node, ast.Node):
        for field in msgspec.structs.fields(type(node)):
            value = object.__getattribute__(node, field.name)
            default = field.default_factory() if callable(field.default_factory) else field.default
            if field.name == "position" or value == default:
                continue
            if (type(node), field.name) not in _reads:
                found[f"{type(node).__name__}.{field.name}"] = str(value)[:100]
            else:
                _unread(value, found)


def _report() -> None:
    for text, parsed in _last:
        found: dict[str, str] = {}
        _unread([item.statement for item in parsed], found)
        with Path(os.environ["TEST_UNREAD"]).open("a") as report:
            report.write(json.dumps([text, found]) + "\n")
    _last.clear()
    _reads.clear()


def main() -> None:
    """Instrument the syntax tree classes and the frontend's parse function, then run the CLI."""
    vars(ast.expressions)["Select"] = ast.Select  # msgspec.structs.fields must resolve the annotations
    modules = [ast, *[each for each in vars(commands).values() if isinstance(each, ModuleType)]]
    for kind in dict.fromkeys(each for module in modules for each in vars(module).values() if isinstance(each, type)):
        if issubclass(kind, ast.Node):
            _watch(kind)
    parse = plan_service.parse

    def watched(text: str, *, lift: bool = False) -> list[Parsed]:
        found = parse(text, lift=lift)
        if _last and any(
            isinstance(each.statement, ast.DeclareCursor) and each.source.endswith(f" {text}") for each in _last[0][1]
        ):
            return found  # The plan cache parses a cursor's query again.
        if not _last or _last[0][0] != text:
            _report()
        _last[:] = [(text, found)]
        return found

    plan_service.parse = watched  # type: ignore[attr-defined]
    cli.main()


if __name__ == "__main__":
    main()
