"""Goal: the checks of hot paths stop a test at a broken invariant, and leave production code as it is.

Method: check a counter that must grow, in this process and in a new one that has not enabled the checks.
"""

from __future__ import annotations

import subprocess
import sys

import pytest

from journal.invariants import Check, checked_by


class Counter:
    value = 0

    def _check_add(self, amount: int) -> Check:
        assert amount != 0, "precondition"
        before = self.value
        result = yield
        assert result == self.value > before, "postcondition"

    @checked_by(_check_add)
    def add(self, amount: int) -> int:
        self.value += amount
        return self.value


def test_checks_run_before_and_after_the_method() -> None:
    counter = Counter()
    assert counter.add(amount=2) == 2
    with pytest.raises(AssertionError, match="precondition"):
        counter.add(0)
    with pytest.raises(AssertionError, match="postcondition"):
        counter.add(-1)


def test_method_is_unchanged_until_the_checks_are_enabled() -> None:
    program = f"""
from {__name__} import Counter
from journal import invariants
print(Counter.add.__code__.co_name, Counter().add(-1))
invariants.enable()
Counter().add(-1)
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert done.stdout == "add -1\n"
    assert "AssertionError: postcondition" in done.stderr
