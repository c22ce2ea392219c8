"""Goal: the lint for dense code rejects what CONTRIBUTING.md says, and nothing else.

Method: check small modules on either side of each rule.
"""

from __future__ import annotations

import pytest

from tests.docs.readability import findings


@pytest.mark.parametrize(
    ("expression", "count"),
    [
        ("a if b else c", 0),
        ("(a if b else c) + (d if e else f)", 0),
        ("a if b else c if d else e", 1),
        ("(a if b else c) if d else e", 1),
        ("a if (b if c else d) else e", 1),
        ("a if b else f([c if d else e for d in g])", 1),
    ],
)
@pytest.mark.parametrize("is_test", [False, True])
def test_nested_conditional_expressions(expression: str, count: int, is_test: bool) -> None:
    assert len(list(findings(expression, is_test=is_test))) == count


@pytest.mark.parametrize(
    ("branch_count", "first_line", "is_rejected"),
    [
        (9, "pass", False),
        (10, "pass", True),
        (10, "pass  # The cheapest case comes first.", False),
        (10, "pass  # noqa: PIE790", True),
        (10, "print('# not a comment')", True),
        (10, '"""Return the class."""', True),
        (10, '"""Return the class.\n\n    Raises:\n        ValueError: It has none.\n    """', True),
        (10, '"""Return the class.\n\n    The cheapest case comes first.\n    """', False),
    ],
)
def test_many_branches_need_an_explanation(branch_count: int, first_line: str, is_rejected: bool) -> None:
    source = f"def classify(value):\n    {first_line}\n" + "    if value:\n        return 1\n" * branch_count
    assert bool(list(findings(source))) == is_rejected
    assert not list(findings(source, is_test=True))
