"""The control files and scripts in the node's `extension_directory` ("Packaging Related Objects into an Extension").

The operator's files are trusted. A client's names are only compared with those in a directory listing, and never become
part of a path. The files are read again by each statement, so a new extension needs no restart.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from frontend.builtin.extensions import EXTENSIONS
from frontend.builtin.procs import ROUTINE_PREFIX
from frontend.errors import SqlError
from frontend.settings.settings import parse_boolean, split_identifiers
from frontend.sql.system_catalog.registry import SYSTEM_SCHEMAS

FILE_BYTES_MAX = 8 << 20

_LINE = re.compile(r"\s*+(?:(\w++)\s*+=?+\s*+(?:'((?>[^'\\]|\\.|'')*+)'|([^\s#']++)))?\s*+(?:#.*)?")
_RESERVED = {*EXTENSIONS, *SYSTEM_SCHEMAS, ROUTINE_PREFIX.rstrip(".")}
"""Built-in functions have keys of the form `prefix.name`. No other extension can have such a prefix, or a dot."""


class Control(NamedTuple):
    """The parameters of a control file."""

    default_version: str | None = None
    comment: str | None = None
    schema: str | None = None
    directory: str | None = None
    module_pathname: str | None = None
    encoding: str = "UTF8"
    requires: tuple[str, ...] = ()
    no_relocate: tuple[str, ...] = ()
    superuser: bool = True
    trusted: bool = False
    relocatable: bool = False


class ExtensionFiles:
    """The files of one extension. Methods raise 58030 or 42601 for a file that is unreadable or malformed.

    Attributes:
        scripts: The script files by (old version, new version). An installation script has the old version "".
    """

    def __init__(self, control_file: Path) -> None:
        self.name, self.primary = control_file.stem, _parsed(control_file, Control())
        directory, other = control_file.parent, self.primary.directory
        self.scripts: dict[tuple[str, str], Path] = {}
        self._secondary: dict[str, Path] = {}
        for file in _listed(directory if other in (None, "extension") else directory.parent / (other or "")):
            name, *versions = file.stem.split("--")
            if name == self.name and 0 < len(versions) < 3:
                if file.suffix == ".sql":
                    self.scripts[versions[0] if versions[1:] else "", versions[-1]] = file
                elif file.suffix == ".control":
                    self._secondary[versions[0]] = file

    def control(self, version: str) -> Control:
        """Return the parameters for a version, which its secondary control file can override."""
        return _parsed(self._secondary[version], self.primary) if version in self._secondary else self.primary

    def paths(self, start: str) -> dict[str, list[str]]:
        """Return the shortest list of versions from `start` to each one that it leads to. "" is no installation."""
        found = level = {start: [start]}
        while level:
            # Of equally long ones, PostgreSQL takes the last installation script and the first update script.
            steps = sorted([step for step in self.scripts if step[0] in level and step[1] not in found], reverse=True)
            steps.sort(key=lambda step: [] if start else found[step[0]][:2])
            level = {new: [*found[old], new] for old, new in steps}
            found |= level
        return found

    def script(self, old: str, new: str) -> str:
        """Return the text of a script, without the lines that stop psql from running it."""
        return re.sub(r"(?m)^\\echo.*$", "", _read(self.scripts[old, new], self.control(new).encoding))


def control_files(directory: Path | None) -> dict[str, Path]:
    """Return the primary control files by the names of their extensions. A built-in extension hides its file."""
    files = [each for each in _listed(directory) if each.suffix == ".control"] if directory else []
    return {each.stem: each for each in files if not (each.stem in _RESERVED or re.search(r"--|\.", each.stem))}


def find_files(directory: Path | None, name: str) -> ExtensionFiles:
    """Return the files of an extension. Raise 22023 for an invalid name, and 0A000 if there are none."""
    check_name(name, "extension")
    if (file := control_files(directory).get(name)) is None:
        detail = "It is not supported: it is neither built in, nor in the node's extension_directory."
        hint = "SELECT * FROM pg_available_extensions shows the others."
        raise SqlError("0A000", f'extension "{name}" is not available', detail=detail, hint=hint)
    return ExtensionFiles(file)


def check_name(name: str, what: str) -> None:
    """Raise 22023 if the name of an "extension" or an "extension version" could not be part of a file's name."""
    for is_broken, rule in (
        (not name, "be empty"),
        ("--" in name, 'contain "--"'),
        (name.strip("-") != name, 'begin or end with "-"'),
        ("/" in name, "contain directory separator characters"),
    ):
        if is_broken:
            detail = f"{what.split()[-1].title()} names must not {rule}."
            raise SqlError("22023", f'invalid {what} name: "{name}"', detail=detail)


def _parsed(file: Path, defaults: Control) -> Control:
    values: dict[str, Any] = {}
    for number, line in enumerate(_read(file).splitlines(), 1):
        if (found := _LINE.fullmatch(line)) is None:
            raise SqlError("42601", f'syntax error in file "{file.name}" line {number}')
        if name := found[1]:
            text = found[3] or re.sub(r"[\\'](.)", r"\1", found[2])
            if name not in Control._fields:
                raise SqlError("42601", f'unrecognized parameter "{name}" in file "{file.name}"')
            if isinstance(default := getattr(defaults, name), tuple):
                values[name] = None if (listed := split_identifiers(text)) is None else tuple(listed)
            else:
                values[name] = parse_boolean(text) if isinstance(default, bool) else text
            if values[name] is None:
                raise SqlError("22023", f'invalid value for parameter "{name}" in file "{file.name}"')
    control = defaults._replace(**values)
    if control.relocatable and control.schema is not None:
        raise SqlError("42601", 'parameter "schema" cannot be specified when "relocatable" is true')
    return control


@contextmanager
def _reading(path: Path) -> Iterator[None]:
    try:
        yield
    except (OSError, UnicodeError, LookupError) as error:
        raise SqlError("58030", f'could not read "{path.name}": {getattr(error, "strerror", error)}') from None


def _listed(directory: Path) -> list[Path]:
    with _reading(directory):
        return sorted(directory.iterdir())


def _read(file: Path, encoding: str = "UTF8") -> str:
    with _reading(file):
        if file.stat().st_size > FILE_BYTES_MAX:
            raise SqlError("54000", f'file "{file.name}" is larger than {FILE_BYTES_MAX >> 20} MB')
        return file.read_bytes().decode(encoding.upper().replace("SQL_ASCII", "UTF8").replace("WIN", "CP"))
