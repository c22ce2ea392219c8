"""pgcopydb, the other usual tool for the move, copies a database into Boreal. The test needs it on the PATH."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.deploy.tools.importer.harness import SHOP, new_move
from tests.oracle import Oracle, client
from tests.server import Server


@pytest.mark.release
@pytest.mark.skipif(shutil.which("pgcopydb") is None, reason="needs pgcopydb")
@pytest.mark.timeout(600)
def test_clone(postgresql: Oracle, nodes: list[Server], tmp_path: Path) -> None:
    with new_move(postgresql, nodes[0]) as move:
        subprocess.run([client("pgbench"), "-iq", "--foreign-keys", move.dsn], check=True, capture_output=True)
        move.source.execute(f"{SHOP}; DROP TABLE cache, no_columns")  # release 0.10 leaves unlogged tables empty
        source = f"postgres:///{move.name}?host={postgresql.directory}&user=postgres"
        target = f"postgres://postgres@127.0.0.1:{nodes[0].port}/{move.name}"
        environment = {**os.environ, "PATH": f"{Path(client('pg_dump')).parent}{os.pathsep}{os.environ['PATH']}"}
        command = ["pgcopydb", "clone", "--dir", str(tmp_path), "--source", source, "--target", target]
        subprocess.run(command, env=environment, check=True)
        move.assert_equal()
