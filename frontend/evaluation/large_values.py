"""Size checks that keep large values out of the event loop that serves all sessions.

    check_value_size(size_bytes)    call before creating or processing a value of that size
    check_numeric_size(digits)      the same for a number, whose arithmetic is quadratic in its length

On the event loop, a value above the limit offloads the statement: it continues from that call in a forked worker. The
checks do nothing in a forked worker, in a separate thread or tool, or if `enable_size_checks` has not been called.

A signal handler cannot interrupt C code, and most work on a large value is a single C call (`'x' * 900_000_000`, md5,
json, int → str). The size is therefore checked before the call, not while it runs.

`frontend.offload` implements the offloading. Without it, the checks raise `ValueTooLarge`. That is neither an SqlError
nor an Exception, so no handler between the function and the code that started the statement can mistake it for the
statement's result.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from types import FrameType

from frontend.errors import unsupported

VALUE_BYTES_MAX = 1 << 20
"""The largest value that the event loop creates or processes: a few milliseconds for any linear-time function."""

NON_OFFLOADABLE_BYTES_MAX = 64 << 20
"""The size limit for work that cannot be offloaded.

This covers routines, cursors, arguments of EXECUTE and AS OF, and commands other than queries and DML.
"""

_BYTES_PER_DIGIT = 1 << 10  # A 1,024-digit number counts as much as a text of VALUE_BYTES_MAX.

_bytes_max = sys.maxsize
_offload: Callable[[FrameType], None] | None = None
_raises_if_too_large: ContextVar[bool] = ContextVar("_raises_if_too_large", default=False)


class ValueTooLarge(BaseException):
    """The statement needs a value that is too large for the event loop, or (`size_bytes` is 0) it takes too long."""

    def __init__(self, size_bytes: int = 0) -> None:
        super().__init__(f"a value of {size_bytes} bytes")
        self.size_bytes = size_bytes


def check_value_size(size_bytes: int) -> None:
    """Move (offload) the running statement to a forked worker if a value of this size would stall the event loop.

    Call this before creating or processing the value.

    Raises:
        BaseException: `Offloaded` if the statement continues in a forked worker. `ValueTooLarge` if there is no offload
            callback, or if the statement cannot be offloaded inside `raising_if_too_large`.
        SqlError: 0A000 if the statement cannot be offloaded and the size exceeds `NON_OFFLOADABLE_BYTES_MAX`.
    """
    if size_bytes > _bytes_max:
        if _offload is None:
            raise ValueTooLarge(size_bytes)
        _offload(sys._getframe(1))
        if size_bytes > _bytes_max:
            if _raises_if_too_large.get():
                raise ValueTooLarge(size_bytes)
            if size_bytes > NON_OFFLOADABLE_BYTES_MAX:
                raise unsupported(
                    f"a value of more than {NON_OFFLOADABLE_BYTES_MAX >> 20} MB or "
                    f"{NON_OFFLOADABLE_BYTES_MAX // _BYTES_PER_DIGIT} digits in a routine, a cursor, "
                    "an argument of EXECUTE or AS OF, or a command"
                )


def check_numeric_size(digits: int) -> None:
    """Move the running statement to a forked worker if arithmetic on this many digits would stall the event loop.

    This calls `check_value_size`, counting each decimal digit as 1 KiB, because the arithmetic takes quadratic time.
    """
    if digits * _BYTES_PER_DIGIT > _bytes_max:
        check_value_size(digits * _BYTES_PER_DIGIT)


@contextmanager
def raising_if_too_large() -> Iterator[None]:
    """Within this context, raise `ValueTooLarge` for a large value if the statement cannot move to a forked worker.

    Otherwise the value would be processed on the event loop or rejected with 0A000. The exception lets the caller fall
    back to another way of doing the work.
    """
    before = _raises_if_too_large.set(True)
    try:
        yield
    finally:
        _raises_if_too_large.reset(before)


def enable_size_checks(bytes_max: int = VALUE_BYTES_MAX, offload: Callable[[FrameType], None] | None = None) -> None:
    """Enable size checks in this process, whose event loop serves all sessions.

    Args:
        bytes_max: The size of the largest value that may be created on the event loop.
        offload: A callback for larger values, which receives the frame that is about to create the value. It returns in
            the process that is to create the value. If None, `ValueTooLarge` is raised instead.
    """
    global _bytes_max, _offload
    _bytes_max, _offload = bytes_max, offload


def disable_size_checks() -> None:
    """Disable size checks in this process. A forked worker calls this on startup, as it serves no other session."""
    global _bytes_max, _offload
    _bytes_max, _offload = sys.maxsize, None
