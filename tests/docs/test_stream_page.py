"""Run the SQL, the curl commands and the program of docs/guides/cdc.md and docs/reference/change-streams.md.

Method: run the page's SQL on a node with free ports. Run each curl command until it has printed as many lines as the
page shows. Timestamps, and numbers derived from them, vary between runs and are masked.
"""

from __future__ import annotations

import re
import sqlite3
import subprocess
import sys
import time
from pathlib import Path

from tests.docs.transcript import ROOT, abbreviates, code_blocks
from tests.server import Server

PAGE = (ROOT / "docs" / "guides" / "cdc.md").read_text("utf-8")
REFERENCE = (ROOT / "docs" / "reference" / "change-streams.md").read_text("utf-8")
ADDRESS = "http://127.0.0.1:8433"


def masked(text: str) -> list[str]:
    text = re.sub(r"\d{4}-\d\d-\d\dT[\d:.]+Z", "T", text)
    text = re.sub(r"0/[0-9A-F]+", "L", text)
    text = re.sub(r"\d{8,}", "N", text)
    return re.sub(r'("complete_until":)[^}]+', r"\1T", text).splitlines()


def test_examples_match_the_page(tmp_path: Path) -> None:
    with Server() as server:
        with server.connect(application_name="psql") as connection:
            for statement in code_blocks(PAGE, "sql")[0].split(";\n")[:-1]:
                connection.execute(statement)
        [first_example] = code_blocks(PAGE, "console")
        command, expected = first_example.split("\n", 1)
        shown = begin_of(command.removeprefix("$ "), server, expected.count("\n"))
        assert abbreviates(expected, shown), shown

        assert code_blocks(REFERENCE, "sql") == code_blocks(PAGE, "sql")[:1]
        for block in code_blocks(REFERENCE, "console"):
            command, expected = block.split("\n", 1)
            shown = begin_of(command.removeprefix("$ "), server, expected.count("\n"))
            assert masked(shown) == masked(expected), shown
        program = tmp_path / "copy.py"
        program.write_text(code_blocks(PAGE, "python")[0].replace(ADDRESS, f"http://127.0.0.1:{server.http_port}"))
        for balance, statement in ((70, "select"), (80, "update account set balance = 80 where owner = 'alice'")):
            with server.connect() as connection:
                connection.execute(statement)
            following = subprocess.Popen([sys.executable, program], cwd=tmp_path)
            try:
                wait_for_balance(tmp_path / "copy.db", f"{balance}.00")
            finally:
                following.kill()
                following.wait()


def begin_of(command: str, server: Server, count: int) -> str:
    """Return the first `count` lines printed by a command that does not exit on its own."""
    here = command.replace(ADDRESS, f"http://127.0.0.1:{server.http_port}").replace(
        "curl ", "exec curl -s --max-time 60 "
    )
    with subprocess.Popen(here, shell=True, stdout=subprocess.PIPE, text=True) as running:
        assert running.stdout is not None
        lines = [running.stdout.readline() for _ in range(count)]
        running.kill()
    return "".join(lines)


def wait_for_balance(copy: Path, balance: str) -> None:
    deadline = time.monotonic() + 30
    while True:
        if copy.exists():
            connection = sqlite3.connect(copy)
            try:
                if connection.execute("select balance from account where owner = 'alice'").fetchall() == [(balance,)]:
                    return
            except sqlite3.OperationalError:
                pass  # the program has not created its table yet
            finally:
                connection.close()
        assert time.monotonic() < deadline
        time.sleep(0.02)
