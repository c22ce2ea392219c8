"""The operating system layer: every call that differs between Linux and other POSIX systems, such as macOS.

This package has the names of either `linux` or `posix`; mypy checks that their types agree. A constant or a C function
is None where the system lacks it. The last section of `linux` has no counterpart, so its callers check `IS_LINUX`.

Features that exist only on Linux make their own calls, after `require_linux`. tests/portable lists their modules, and
rejects such calls anywhere else.
"""

import os
import select

from journal.errors import LinuxOnly

IS_LINUX = hasattr(select, "epoll") and hasattr(os, "O_PATH")

if IS_LINUX:
    from journal.system.linux import *  # noqa: F403
else:
    from journal.system.posix import *  # noqa: F403


def require_linux(feature: str) -> None:
    """Raise LinuxOnly, with the name of the feature, on any other system."""
    if not IS_LINUX:
        raise LinuxOnly(f"{feature} is available only on Linux")
