"""Data directories of real nodes, and ways to damage their files."""

from __future__ import annotations

import hashlib
import json
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

from click.testing import CliRunner

from deploy.tools.cli.main import main
from tests.server import Server

SOCKETS = shutil.ignore_patterns(".s.PGSQL.*")
ROWS = 3000


def payload(number: int) -> str:
    return hashlib.sha256(b"%d" % number).hexdigest() * 3


def expected(count: int = ROWS) -> list[tuple[object, ...]]:
    return [(number, payload(number)) for number in range(count)]


def rows_of(node: Server, table: str = "t") -> list[tuple[object, ...]]:
    with node.connect() as connection:
        return connection.execute(f"SELECT id, payload FROM {table} ORDER BY id".encode()).fetchall()


def load(node: Server, first: int, end: int) -> None:
    """Add the rows from `first` up to `end` to table t, which is created with a small table `other` if `first` is 0."""
    with node.connect() as connection:
        if not first:
            connection.execute("CREATE TABLE other AS SELECT 0 AS id, 'sound' AS payload")
            connection.execute(
                "CREATE TABLE t (id int PRIMARY KEY, payload text); CREATE INDEX ON t (left(payload, 9))"
            )
        for start in range(first, end, 200):
            with connection.cursor().copy("COPY t FROM STDIN") as stream:
                for number in range(start, min(start + 200, end)):
                    stream.write_row((number, payload(number)))


def boreal(*words: object, status: int = 0) -> Any:
    """Run a command with `--json` in this process, and return its output."""
    result = CliRunner().invoke(main, [*map(str, words), "--json"], catch_exceptions=False)
    assert result.exit_code == status, result.output
    return json.loads(result.stdout)


def write_directories(root: Path) -> None:
    """Create the data directories of stopped nodes with `ROWS` rows.

    In `whole` the journal has all events, and in `based` a base snapshot has the first 2,000 rows. `whole-old` and
    `based-old` are earlier copies of them, with 2,000 rows.
    """
    whole, based = Server(root / "whole"), Server(root / "based")
    with whole:
        load(whole, 0, 2000)
        boreal("data", "branch", based.data, "--from", whole.data)
    for node in (whole, based):
        shutil.copytree(node.data, root / f"{node.directory.name}-old" / "data", ignore=SOCKETS)
        with node:
            load(node, 2000, ROWS)


def copy_of(root: Path, name: str, directory: Path, **settings: str) -> Server:
    """Return a stopped node with a copy of one of the directories of `write_directories`."""
    shutil.copytree(root / name / "data", directory / "data", ignore=SOCKETS)
    return Server(directory, **settings)


def largest(directory: Path, pattern: str = "*.sst") -> Path:
    return max(directory.glob(pattern), key=lambda each: (each.stat().st_size, each.name))


def _overwrite(path: Path, change: Callable[[bytes], bytes], size_bytes: int) -> None:
    """Change bytes in the middle of a file's used part, in place."""
    offset = len(path.read_bytes().rstrip(b"\0")) // 2
    with path.open("r+b") as file:
        file.seek(offset)
        old = file.read(size_bytes)
        file.seek(offset)
        file.write(change(old))


def flip(path: Path) -> None:
    _overwrite(path, lambda old: bytes([old[0] ^ 4]), 1)


def zero(path: Path) -> None:
    _overwrite(path, lambda old: bytes(len(old)), 4096)


def truncate(path: Path) -> None:
    """Cut a file in the middle of its used part. The second half of a segment may be only padding."""
    with path.open("r+b") as file:
        file.truncate(len(path.read_bytes().rstrip(b"\0")) // 2)


def fingerprint(directory: Path, pattern: str = "*") -> dict[str, str]:
    """Return a hash of each file, and the names of the subdirectories."""
    return {
        str(path.relative_to(directory)): hashlib.sha256(path.read_bytes()).hexdigest() if path.is_file() else ""
        for path in directory.rglob(pattern)
    }


def refusal(node: Server) -> tuple[int, str]:
    """Start a node that must exit by itself, and return its exit status and its output."""
    node.launch()
    assert node.process is not None
    assert node.process.stdout is not None
    try:
        assert b"ready" not in node.process.stdout.readline()
        return node.process.wait(), node.log.read_text()[node.log_offset :]
    finally:
        node.kill()
