"""The shell of `boreal sql` has history, completion and backslash commands, and Ctrl-C does not end it.

Method: the command runs in a pseudo-terminal. An emulator turns its output into the screen that a user would see.
"""

from __future__ import annotations

import contextlib
import re
import signal
import sys
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pexpect
import pyte
import pytest

from loadtest.target import foreign_environment
from tests.server import Server

pytestmark = pytest.mark.xdist_group("boreal_shell")
UP, CTRL_C = "\x1b[A", "\x03"


class Terminal:
    def __init__(self, home: Path, *arguments: str) -> None:
        self.screen = pyte.Screen(120, 200)
        self._stream = pyte.ByteStream(self.screen)
        self.process = pexpect.spawn(
            sys.executable,
            ["-m", "deploy.cli", "sql", *arguments],
            env={
                **foreign_environment(),
                "TERM": "xterm",
                "PAGER": "cat",
                "XDG_CONFIG_HOME": str(home),
                "PROMPT_TOOLKIT_NO_CPR": "1",
            },
            dimensions=(200, 120),
            timeout=100,
            preexec_fn=partial(signal.signal, signal.SIGINT, signal.SIG_DFL),  # A background job ignores it.
        )

    def shows(self, pattern: str) -> bool:
        """Read some output, and check whether the text before the cursor ends with `pattern`."""
        with contextlib.suppress(pexpect.TIMEOUT):
            self._stream.feed(self.process.read_nonblocking(1 << 16, 0.2))
        *above, line = self.screen.display[: self.screen.cursor.y + 1]
        self.text = "\n".join([*map(str.rstrip, above), line[: self.screen.cursor.x]])
        return bool(re.search(rf"{pattern}\Z", self.text, re.DOTALL))

    def type(self, keys: str, pattern: str) -> None:
        self.process.send(keys)
        deadline = time.monotonic() + 100
        while not self.shows(pattern):
            assert time.monotonic() < deadline, self.text

    def repeat(self, key: str, pattern: str) -> None:
        """Press a key until it has its effect. The shell loads names and its history in the background."""
        for seconds in range(1, 14):
            self.process.send(key)
            deadline = time.monotonic() + seconds
            while time.monotonic() < deadline:
                if self.shows(pattern):
                    return
        pytest.fail(self.text)

    def quit(self, keys: str) -> None:
        self.process.send(keys)
        self.process.expect(pexpect.EOF)
        assert self.process.wait() == 0
        self.process.close()
        assert "Traceback" not in self.text, self.text


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    with Server() as running:
        with running.connect() as connection:
            connection.execute("CREATE TABLE products (id int PRIMARY KEY)")
        yield running


def wait_until_active(server: Server, query: str) -> None:
    running = "SELECT FROM pg_stat_activity WHERE state = 'active' AND query LIKE %s"
    with server.connect() as connection:
        while not connection.execute(running, [query]).rowcount:
            time.sleep(0.05)


def test_a_session(server: Server, tmp_path: Path) -> None:
    shell = Terminal(tmp_path, "--data", str(server.data))
    shell.type("", "postgres=> ")
    shell.type("help\r", "help\n.*lists the tables.*=> ")
    shell.type("\\dt\r", r"public \| products.*=> ")
    shell.type("\\d products\r", "products_pkey.*=> ")
    shell.type("SELECT * FROM produ", "FROM produ")
    shell.repeat("\t", "FROM products")
    shell.type(CTRL_C, "=> ")
    shell.type("BEGIN; INSERT INTO products VALUES (41); SAVEPOINT s;\r", r"=\*> ")
    shell.type("DELETE FROM \r", "\n-+ ")
    shell.type(CTRL_C, r"=\*> ")
    shell.type("SELECT pg_sleep(1000);\r", ";\n")
    wait_until_active(server, "SELECT pg_sleep(1000)%")
    shell.type(CTRL_C, "=!> ")
    shell.type("ROLLBACK TO s; COMMIT;\r", "COMMIT\npostgres=> ")
    shell.type("SELECT id + 1 FROM products;\r", "42.*=> ")
    shell.quit("\x04")
    assert (tmp_path / "boreal/history").stat().st_mode & 0o777 == 0o600

    shell = Terminal(tmp_path, f"postgresql://127.0.0.1:1,127.0.0.1:{server.port}")
    shell.type("", "=> ")
    shell.repeat(UP, "=> (SELECT|ROLLBACK|BEGIN).*;")
    shell.type(CTRL_C, "=> ")
    shell.quit("exit\r")


def test_statements_are_sent_as_written_and_to_the_named_database(server: Server, tmp_path: Path) -> None:
    (tmp_path / "good").write_text('CREATE DATABASE "Shop";\n-- next\n\\c "Shop"\nCREATE TABLE t ();')
    (tmp_path / "bad").write_text("\\c absent\nDROP TABLE t;")
    shell = Terminal(tmp_path, "--data", str(server.data))
    shell.type("", "=> ")
    for line, expected in (
        ("SELECT 800 # 1;", "801"),
        ("/* /* */ SELECT 1 / 0; -- */ SELECT 800 + 2; -- the end", "802"),
        ("SELECT 800 + length($$  \r$$);", "803"),
        (r"SELECT 800 + length('\' || '-- ');", "804"),
        ("/* a */ COPY products TO STDOUT;", "has no COPY"),
        (r"\absent", "no command"),
        (rf"\i {tmp_path}/good", "CREATE TABLE\nShop"),
        (rf"\i {tmp_path}/bad", "connection failed"),
        ("SELECT 805 + 1 + count(*) FROM t;", "806"),
    ):
        shell.type(line + "\r", expected + ".*=> ")
    shell.quit("quit\r")


def test_a_statement_that_lost_its_connection_is_not_repeated(server: Server, tmp_path: Path) -> None:
    (tmp_path / "boreal").touch()
    shell = Terminal(tmp_path, "--data", str(server.data))
    shell.type("", "The history will not be saved.*=> ")
    shell.type("SELECT pg_terminate_backend(pg_backend_pid()), pg_sleep(60);\r", r"\[y/N\]: ")
    shell.type("\r", "=> ")
    shell.quit("\\q\r")
