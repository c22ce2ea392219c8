"""Copies the running Python into a host package, so that a host's own Python version does not matter.

The copy has the executable, the standard library, and every shared library that they load, except the C and C++
runtimes. Python finds its standard library relative to its executable, so the copy runs in any directory.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

NAME = f"python{sys.version_info.major}.{sys.version_info.minor}"
_STANDARD_LIBRARY = Path(sysconfig.get_path("stdlib"))
_UNNEEDED = shutil.ignore_patterns(
    *("site-packages", "dist-packages", "sitecustomize.py", "__pycache__", "config-*", "ensurepip"),
    *("test", "_test*", "idlelib", "tkinter", "_tkinter*", "turtledemo"),
)
_OF_THE_HOST = re.compile(r"(ld-linux.*|lib(c|m|dl|rt|util|pthread|resolv|gcc_s|stdc\+\+))\.so\b")
"""The libraries that must match the host's dynamic loader, or that the dependencies' wheels take from the host."""


def copy_to(directory: Path) -> None:
    """Create `directory` with this interpreter as `bin/NAME`. Raise OSError, or CalledProcessError if ldd fails."""
    executable = Path(sys.executable).resolve()
    (directory / "bin").mkdir(parents=True)
    shutil.copy(executable, directory / "bin" / NAME)
    shutil.copytree(
        _STANDARD_LIBRARY, directory / sys.platlibdir / NAME, ignore=_UNNEEDED, ignore_dangling_symlinks=True
    )

    # The originals are inspected, because they may find their libraries relative to their own place.
    modules = [_STANDARD_LIBRARY / "lib-dynload" / each.name for each in _binaries(directory)[1:]]
    (directory / "lib").mkdir(exist_ok=True)
    for name, file in _shared_libraries([executable, *modules]).items():
        if file is not None:  # Otherwise the module that needs it does not work here either.
            shutil.copy(file, directory / "lib" / name)


def finds_its_libraries(directory: Path) -> bool:
    """Check whether a copy loads its own libraries without LD_LIBRARY_PATH, as the builds of uv and conda do."""
    files = _shared_libraries(_binaries(directory), LD_LIBRARY_PATH="").values()
    return all(file is not None and file.is_relative_to(directory.resolve()) for file in files)


def oldest_glibc(directory: Path) -> tuple[int, int]:
    """Return the oldest glibc that has all symbols of a copy."""
    files = [*_binaries(directory), *(directory / "lib").glob("*.so*")]
    minors = [int(minor) for file in files for minor in re.findall(rb"\0GLIBC_2\.(\d+)", file.read_bytes())]
    return 2, max(minors, default=0)


def _binaries(directory: Path) -> list[Path]:
    """List the executable of a copy, and then its extension modules."""
    return [directory / "bin" / NAME, *sorted((directory / sys.platlibdir / NAME / "lib-dynload").glob("*.so"))]


def _shared_libraries(binaries: list[Path], **variables: str) -> dict[str, Path | None]:
    """Return the libraries that a package must bring for these files, by name. None means that one is not found."""
    listing = subprocess.run(["ldd", *binaries], capture_output=True, text=True, check=True, env=os.environ | variables)
    found = re.findall(r"^\t(\S+) => (?:not found|(.+) \(0x)", listing.stdout, re.MULTILINE)
    return {
        Path(name).name: Path(file).resolve() if file else None
        for name, file in found
        if not _OF_THE_HOST.match(Path(name).name)
    }
