"""Assertions for hot paths. They run in the tests and the simulation, and add no bytecode in production.

A *check* is a generator function with the parameters of the method that it checks. It asserts the preconditions, yields
once while the method runs, and then asserts the postconditions. The `yield` evaluates to the method's result.

    def _check_mark_durable(self) -> Check:
        assert not self._buffer, "every record was written before the fsync"
        durable_before = self.durable_index
        yield
        assert self.durable_index >= durable_before, "an fsync loses nothing"

    @checked_by(_check_mark_durable)
    def mark_durable(self) -> None: ...

The class gets the method unchanged, until a test calls `enable`. Code that is not hot uses `assert` directly.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager
from typing import Any, cast

Check = Generator[None, Any]

_is_enabled = False
_methods: list[tuple[type, str, _CheckedMethod]] = []
"""(class, name, method) of all methods that have a check."""


def checked_by[Method: Callable[..., Any]](check: Callable[..., Check]) -> Callable[[Method], Method]:
    """Attach a check to a plain method: not a coroutine, a generator or a property. The check must change nothing."""

    def decorate(method: Method) -> Method:
        return cast(Method, _CheckedMethod(method, check))

    return decorate


def enable() -> None:
    """Install the checks for the rest of this process, also those of classes that are imported later."""
    _install(is_enabled=True)


@contextmanager
def disabled() -> Iterator[None]:
    """Leave the checks out of the objects that are created and used inside the block, for a test that measures."""
    was_enabled = _is_enabled
    _install(is_enabled=False)
    try:
        yield
    finally:
        _install(is_enabled=was_enabled)


def _install(*, is_enabled: bool) -> None:
    global _is_enabled
    if is_enabled == _is_enabled:
        return  # A test may have patched a method since then.
    _is_enabled = is_enabled
    for owner, name, method in _methods:
        setattr(owner, name, method.installed())


class _CheckedMethod:
    """A placeholder in a class body, which learns its class and then replaces itself with a function."""

    def __init__(self, method: Callable[..., Any], check: Callable[..., Check]) -> None:
        self._method = method
        self._check = check

    def __set_name__(self, owner: type, name: str) -> None:
        """Put the function in place of this object. Python calls this when it has created the class."""
        setattr(owner, name, self.installed())
        _methods.append((owner, name, self))

    def installed(self) -> Callable[..., Any]:
        """Return the method as it is, or with its check while checks are enabled."""
        if not _is_enabled:
            return self._method
        method, check = self._method, self._check

        @functools.wraps(method)
        def checked(*arguments: Any, **options: Any) -> Any:
            steps = check(*arguments, **options)
            next(steps)
            result = method(*arguments, **options)  # If it raises, it has promised nothing.
            try:
                steps.send(result)
            except StopIteration:
                return result
            raise AssertionError(f"{check.__qualname__} must yield exactly once")

        return checked
