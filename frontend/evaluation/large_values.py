"""The rule for large values: nothing large is made, or worked on, in the loop that serves all sessions.

    heavy(size_bytes)         called by whatever is about to make or take a value of that size
    heavy_digits(digits)      the same for a number, whose arithmetic costs the square of its length
      └─ leaves               in the serving loop, above the bound: the statement goes on in a copy of the node, from this very call
      └─ does nothing         in such a copy, in a thread or tool of its own, and wherever nobody has called `guard_loop`

A signal handler cannot end C code, and most work on a large value is one call into C (`'x' * 900_000_000`, md5, json, int → str).
So the size is asked before the call, not while it runs.

How a statement leaves is for `frontend.offload` to know. Without it `Heavy` is raised, which is no SqlError and no Exception: no
handler between the function and the one that started the statement may take it for the statement's result.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from types import FrameType

from frontend.errors import unsupported

VALUE_BYTES_MAX = 1 << 20
"""The largest value that the serving loop makes or takes: a few milliseconds of any linear function."""

STAYING_BYTES_MAX = 64 << 20
"""The largest for what cannot leave: cursors, arguments of EXECUTE and AS OF, commands other than queries and modifications."""

_BYTES_PER_DIGIT = 1 << 10  # a number of 1,024 digits weighs as much as a text of VALUE_BYTES_MAX

_bytes_max = sys.maxsize
_leave: Callable[[FrameType], None] | None = None
_is_given_up: ContextVar[bool] = ContextVar("_is_given_up", default=False)


class Heavy(BaseException):
    """The statement needs a value that is too large for the serving loop, or takes too long (0)."""

    def __init__(self, size_bytes: int = 0) -> None:
        super().__init__(f"a value of {size_bytes} bytes")
        self.size_bytes = size_bytes


def heavy(size_bytes: int) -> None:
    """Say that a value of this size is about to be made or worked on.

    Raises:
        BaseException: this process serves all sessions, the value is above its bound, and the statement goes on elsewhere.
        SqlError: 0A000, it cannot, and the value is far above it.
    """
    if size_bytes > _bytes_max:
        if _leave is None:
            raise Heavy(size_bytes)
        _leave(sys._getframe(1))
        if size_bytes > _bytes_max:
            if _is_given_up.get():
                raise Heavy(size_bytes)
            if size_bytes > STAYING_BYTES_MAX:
                raise unsupported(
                    f"a value of more than {STAYING_BYTES_MAX >> 20} MB or {STAYING_BYTES_MAX // _BYTES_PER_DIGIT} digits in a cursor, "
                    "an argument of EXECUTE or AS OF, or a command"
                )


def heavy_digits(digits: int) -> None:
    """`heavy` for a number of so many decimal digits."""
    if digits * _BYTES_PER_DIGIT > _bytes_max:
        heavy(digits * _BYTES_PER_DIGIT)


@contextmanager
def giving_up() -> Iterator[None]:
    """What is called in here and cannot leave raises `Heavy` in the serving loop, so that the caller can do it in another way."""
    before = _is_given_up.set(True)
    try:
        yield
    finally:
        _is_given_up.reset(before)


def guard_loop(bytes_max: int = VALUE_BYTES_MAX, leave: Callable[[FrameType], None] | None = None) -> None:
    """From now on this process is the serving loop.

    Args:
        bytes_max: the largest value that is made here.
        leave: called for a larger one, with the frame that is about to make it. It returns where the value is to be made all the same; None:
            `Heavy` is raised, for who catches it.
    """
    global _bytes_max, _leave
    _bytes_max, _leave = bytes_max, leave


def release_loop() -> None:
    """From now on this process serves nobody else (a copy of the node, right after the fork): values of any size are made here."""
    global _bytes_max, _leave
    _bytes_max, _leave = sys.maxsize, None
