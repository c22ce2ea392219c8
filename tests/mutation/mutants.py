"""Draws a sample of mutants, and writes all of them into the source, each behind its own switch.

`a < b` becomes `(a <= b if _is_mutant(7) else a < b)`, so that the server is imported once for the whole sample.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from hashlib import sha256
from typing import NamedTuple

import libcst as cst
from mutmut.mutation.mutators import mutation_operators

# The omitted operators reword messages, or put None in the place of a value, which mypy or any test would notice.
_OMITTED = {"string.wrap", "string.lower", "string.upper", "assignment", "argument.removal"}
_OPERATORS = [(kind, operator) for kind, name, operator in mutation_operators if name not in _OMITTED]
_SKIPPED = (cst.Annotation, cst.Decorator, cst.Parameters, cst.Assert, cst.MatchPattern, cst.FormattedString)
_code = cst.Module([]).code_for_node


class Mutant(NamedTuple):
    """A change to one expression or statement.

    Attributes:
        name: A hash of the seed and the change. The lowest ones are the sample, which so survives unrelated edits.
    """

    name: str
    description: str
    original: cst.CSTNode
    changed: cst.CSTNode


def _changes(node: cst.CSTNode, parents: tuple[cst.CSTNode, ...]) -> Iterator[tuple[str, cst.CSTNode, cst.CSTNode]]:
    """Yield (description, original, changed) for the code in function bodies, except logging."""
    if isinstance(node, _SKIPPED) or (isinstance(node, cst.Call) and _code(node.func).startswith(("log.", "logger."))):
        return
    path = (node, *parents)
    functions = [each.name.value for each in parents if isinstance(each, cst.FunctionDef)]
    for kind, operator in _OPERATORS if functions else ():
        for new in operator(node) if isinstance(node, kind) else ():
            whole = next(each for each in path if isinstance(each, cst.BaseExpression | cst.BaseStatement))
            statement = next(each for each in path if isinstance(each, cst.BaseStatement))
            old_lines = _code(statement).splitlines()
            new_lines = _code(statement.deep_replace(node, new)).splitlines()
            before, after = next(pair for pair in zip(old_lines, [*new_lines, ""], strict=False) if pair[0] != pair[1])
            yield (
                f"{functions[-1]}\n    - {before.strip()}\n    + {after.strip()}",
                whole,
                whole.deep_replace(node, new),
            )
    for child in node.children:
        yield from _changes(child, path)


def mutants_of(path: str, module: cst.Module, seed: int) -> Iterator[Mutant]:
    """Yield all mutants of a module."""
    seen: Counter[str] = Counter()
    for change, original, changed in _changes(module, ()):
        seen[change] += 1
        description = f"{path}: {change}" + (f"  (occurrence {seen[change]})" if seen[change] > 1 else "")
        yield Mutant(sha256(f"{seed} {description}".encode()).hexdigest()[:8], description, original, changed)


def with_switches(module: cst.Module, sample: Sequence[Mutant]) -> str:
    """Return the module's source with its mutants. The number of a switch is the mutant's index in `sample`."""

    class Inserter(cst.CSTTransformer):
        def on_leave(self, original: cst.CSTNode, node: cst.CSTNode) -> cst.CSTNode:
            for number, mutant in enumerate(sample):
                if mutant.original is original:
                    test = f"_is_mutant({number})"
                    if isinstance(node, cst.BaseExpression):
                        node = cst.parse_expression(f"(({_code(mutant.changed)}) if {test} else ({_code(node)}))")
                    else:
                        otherwise = cst.Else(cst.IndentedBlock([node]))
                        node = cst.If(cst.parse_expression(test), cst.IndentedBlock([mutant.changed]), otherwise)
            return node

    future = "from __future__ import annotations\n"
    switch = "from tests.mutation.switch import is_active as _is_mutant\n"
    return module.visit(Inserter()).code.replace(future, future + switch, 1)
