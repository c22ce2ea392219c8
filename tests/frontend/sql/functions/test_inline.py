"""Every inline code template computes the same results and errors as its function.

Method: both run on the same sample values.
"""

from __future__ import annotations

import itertools
from typing import Any

import frontend.sql.functions
from frontend.builtin import procs
from frontend.builtin.registry import SCALARS, ScalarImplementation
from frontend.errors import SqlError
from frontend.types.registry import type_by_oid
from tests.frontend.sql.functions.comparison import CONTEXT
from tests.frontend.sql.functions.test_conversions import SAMPLES
from tests.frontend.sql.functions.test_datetime import VALUES as DATETIMES
from tests.frontend.sql.functions.test_numbers import VALUES as NUMBERS

frontend.sql.functions.load()

LITERALS = {name.replace('"', ""): literals for name, literals in (SAMPLES | NUMBERS | DATETIMES).items()}


def outcome(function: Any, arguments: tuple[Any, ...]) -> Any:
    try:
        result = function(*arguments)
    except SqlError as error:
        return error.sqlstate, error.message
    return repr(result)


def template_function(implementation: ScalarImplementation, count: int) -> Any:
    """Compile the inline template into a function of `count` arguments, as the plan compiler would."""
    assert implementation.inline is not None
    names = [f"a{position}" for position in range(count)]
    source = f"lambda {', '.join(names)}: {implementation.inline.format(*names)}"
    return eval(source, dict(implementation.names))


def test_templates_agree_with_functions() -> None:
    checked = 0
    report = []
    for signature, implementation in SCALARS.items():
        if implementation.inline is None or implementation.context or implementation.typed:
            continue
        proc = procs.proc_by_signature(signature)
        assert proc is not None
        names = [procs.type_name(oid) for oid in proc.argument_types]
        if not names or len(names) > 2 or not all(name in LITERALS for name in names):
            continue
        values = [
            [type_by_oid(oid).input(literal, -1, CONTEXT) for literal in LITERALS[name]]
            for oid, name in zip(proc.argument_types, names, strict=True)
        ]
        inlined = template_function(implementation, len(names))
        for arguments in itertools.product(*values):
            expected, found = outcome(implementation.call, arguments), outcome(inlined, arguments)
            if expected != found:
                report.append(f"{signature}{arguments!r}: function {expected!r}, template {found!r}")
        checked += 1
    assert checked > 150
    assert not report, "\n".join(report[:40])
