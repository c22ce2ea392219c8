"""Reject function bodies that are too dense to read. `make lint` runs this module.

    python -m tests.docs.readability [PATH ...]

A conditional expression may not contain another one. Outside the tests, a function with `BRANCHES_MAX` or more branches
must explain its cases, in comments or in a paragraph of its docstring. Review decides whether they do that well.
"""

from __future__ import annotations

import ast
import io
import re
import subprocess
import sys
import tokenize
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).parents[2]
BRANCHES_MAX = 10

_BRANCHES = (ast.If, ast.IfExp, ast.For, ast.AsyncFor, ast.While, ast.ExceptHandler, ast.match_case, ast.comprehension)
_DIRECTIVE = re.compile(r"#\s*(noqa|type:|fmt:|pragma|vocabulary:)")
_SECTION = re.compile(r"(Args|Returns|Yields|Raises):")

Function = ast.FunctionDef | ast.AsyncFunctionDef


def findings(source: str, *, is_test: bool = False) -> Iterator[tuple[int, str]]:
    """Yield the line number and a message for each place in a module that breaks a rule. Raise SyntaxError."""
    dense: list[Function] = []
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.IfExp) and _count(node, (ast.IfExp,)) > 1:
            yield node.lineno, "nested conditional expression: use `if` statements, a table or a named value"
        elif isinstance(node, Function) and not is_test and _count(node, _BRANCHES) >= BRANCHES_MAX:
            dense.append(node)

    # Tokenizing is slow, so it is skipped for the modules that need no comments.
    commented_lines = _commented_lines(source) if dense else set()
    for function in dense:
        assert function.end_lineno is not None
        has_comment = not commented_lines.isdisjoint(range(function.lineno, function.end_lineno + 1))
        if not has_comment and not _has_explaining_docstring(function):
            count = _count(function, _BRANCHES)
            yield function.lineno, f"{function.name} has {count} branches: split it, or explain its cases"


def _count(node: ast.AST, kinds: tuple[type[ast.AST], ...]) -> int:
    return sum(isinstance(each, kinds) for each in ast.walk(node))


def _commented_lines(source: str) -> set[int]:
    tokens = tokenize.generate_tokens(io.StringIO(source).readline)
    return {each.start[0] for each in tokens if each.type == tokenize.COMMENT and not _DIRECTIVE.match(each.string)}


def _has_explaining_docstring(function: Function) -> bool:
    """Check whether the docstring has a paragraph other than its summary, and its lists of arguments and errors."""
    later_paragraphs = (ast.get_docstring(function) or "").split("\n\n")[1:]
    return any(not _SECTION.match(paragraph) for paragraph in later_paragraphs)


def main(paths: list[str]) -> int:
    """Print the findings in the Python files under these paths, or in all. Return the exit status."""
    command = ["git", "ls-files", "--cached", "--others", "--exclude-standard", "--", *paths]
    names = subprocess.run(command, cwd=ROOT, check=True, capture_output=True, text=True).stdout.splitlines()
    messages = [
        f"{name}:{line}: {message}"
        for name in names
        if name.endswith(".py") and (ROOT / name).exists()
        for line, message in sorted(findings((ROOT / name).read_text(), is_test=name.startswith("tests/")))
    ]
    for message in messages:
        print(message)
    return 1 if messages else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
