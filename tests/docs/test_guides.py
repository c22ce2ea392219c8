"""The guides stay short, begin with a task and an example, and print what they show.

Method: check the shape of each page in `GUIDES`. For each in `RUN_ON_A_NODE`, start a node, and run the page's `sql`
blocks and the commands of its `console` blocks in order. All SQL of a page runs in one psql session. The guide
to moving from PostgreSQL also gets a real PostgreSQL.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from loadtest.target import foreign_environment, free_port
from tests.docs.transcript import ROOT, abbreviates, code_blocks
from tests.oracle import Oracle, client
from tests.server import Server
from tests.tiers import needs_full_node

GUIDES = [
    "analytics",
    "as-of",
    "backups",
    "branches",
    "cdc",
    "connect",
    "console",
    "deploy",
    "disk-space",
    "encryption",
    "erasure",
    "fleet",
    "from-postgresql",
    "history",
    "http-sql",
    "install",
    "isolation",
    "mcp",
    "monitor",
    "production",
    "scale-out",
    "secure",
    "serve",
    "troubleshoot",
    "usage",
    "vectors",
]
WORDS_MAX = 600
"""The limit for a guide's text without its code blocks. Limits and corner cases belong in docs/reference."""
PRODUCTION_WORDS_MAX = 1000
"""The limit for the production guide, which covers all of an operator's tasks."""
INTRODUCTION_WORDS_MAX = 120
"""The limit for the text before the first example."""

RUN_ON_A_NODE: dict[str, dict[str, str]] = {
    "analytics": {"analytics_bytes_max": "0"},  # the node's default, which `Server` would replace
    "as-of": {},
    "branches": {},
    "connect": {},
    "disk-space": {},
    "erasure": {"conflict_window_seconds": "1"},  # the erasure waits for three of these
    "history": {},
    "http-sql": {},
    "mcp": {},
    "secure": {},
    "usage": {},
    "vectors": {},
}
"""The guides whose examples need only one node, with its settings."""

CODE_BLOCK = re.compile(r"^( *)```(\w*)\n(.*?)^\1```", re.MULTILINE | re.DOTALL)
PROMPT = re.compile(r"^(\$|postgres=#) (.*\n(?:postgres-# .*\n)*)", re.MULTILINE)
END_OF_OUTPUT = "-- end of output --"


def read_guide(name: str) -> str:
    return (ROOT / "docs" / "guides" / f"{name}.md").read_text("utf-8")


def shape_faults(page: str, words_max: int = WORDS_MAX) -> list[str]:
    """Return a message for each rule that a guide breaks."""
    faults = []
    opening = page.partition("\n## ")[0]
    example = CODE_BLOCK.search(opening)
    introduction = opening[: example.start() if example else None].partition("\n")[2]
    if example is None or example[2] in ("", "text"):
        faults.append("put an example that the reader can run before the first section")
    if not 0 < len(introduction.split()) <= INTRODUCTION_WORDS_MAX or re.search(r"^[-|] ", introduction, re.MULTILINE):
        faults.append(f"state the task first, in sentences of at most {INTRODUCTION_WORDS_MAX} words in all")
    if (words := len(CODE_BLOCK.sub("", page).split())) > words_max:
        faults.append(f"move limits and corner cases to docs/reference: {words} words are more than {words_max}")
    return faults


@pytest.mark.parametrize("name", GUIDES)
def test_a_guide_is_short_and_begins_with_a_task_and_an_example(name: str) -> None:
    words_max = PRODUCTION_WORDS_MAX if name == "production" else WORDS_MAX
    assert shape_faults(read_guide(name), words_max) == []


@pytest.mark.parametrize(
    ("body", "advice"),
    [
        ("Do this.\n\n## Later\n\n```sh\nls\n```\n", "put an example"),
        ("Do this.\n\n```text\na diagram\n```\n", "put an example"),
        ("```sh\nls\n```\n", "state the task"),
        ("| A table |\n\n```sh\nls\n```\n", "state the task"),
        ("word " * (INTRODUCTION_WORDS_MAX + 1) + "\n\n```sh\nls\n```\n", "state the task"),
        ("Do this.\n\n```sh\nls\n```\n" + "word " * WORDS_MAX, "move limits"),
    ],
    ids=["late example", "diagram", "no task", "table", "long introduction", "long page"],
)
def test_a_guide_that_is_out_of_shape_is_reported(body: str, advice: str) -> None:
    (fault,) = shape_faults(f"# Title\n\n{body}")
    assert fault.startswith(advice)


def run_in_psql(psql: subprocess.Popen[str], statements: str) -> str:
    """Send statements to a running psql, and return what it prints for them."""
    assert psql.stdin is not None
    assert psql.stdout is not None
    print(f"{statements}\\echo {END_OF_OUTPUT}", file=psql.stdin, flush=True)
    output = ""
    for line in psql.stdout:
        if line.strip() == END_OF_OUTPUT:
            return output
        output += line
    pytest.fail(f"psql ended at {statements}{output}")


def run_in_shell(server: Server, command: str) -> str:
    """Run a command in the node's directory, with the node's ports for the default ones. Return its output."""
    programs = [str(Path(sys.executable).parent), str(Path(client("psql")).parent), os.environ["PATH"]]
    variables = {"PATH": os.pathsep.join(programs), "PSQLRC": os.devnull, "PYTHONUNBUFFERED": "1"}
    command = re.sub(
        r":(5433|8433)\b", lambda port: f":{server.port if port[1] == '5433' else server.http_port}", command
    )
    return subprocess.run(
        ["sh", "-c", command],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        cwd=server.directory,
        env={**foreign_environment(), **variables},
        check=False,
    ).stdout


@needs_full_node("the guides describe a single node")
@pytest.mark.slow
@pytest.mark.parametrize("name", RUN_ON_A_NODE)
def test_examples_print_what_the_guide_shows(name: str, tmp_path: Path) -> None:
    # An indented block is a step of a procedure, which assumes more than a new node.
    found = CODE_BLOCK.findall(read_guide(name))
    blocks = [(kind, text) for indentation, kind, text in found if kind in ("sql", "console") and not indentation]
    assert blocks
    (tmp_path / "boreal-data").symlink_to("data")
    with (
        Server(tmp_path, **RUN_ON_A_NODE[name]) as server,
        subprocess.Popen(
            [client("psql"), "-X", "-v", "ON_ERROR_STOP=1", "-d", server.dsn],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            cwd=tmp_path,
        ) as psql,
    ):
        for kind, text in blocks:
            if kind == "sql":
                run_in_psql(psql, text)
                continue

            _, *parts = PROMPT.split(text)
            assert parts, text
            for prompt, command, expected in zip(parts[::3], parts[1::3], parts[2::3], strict=True):
                if prompt == "$":
                    output = run_in_shell(server, command)
                else:
                    output = run_in_psql(psql, command.replace("postgres-# ", ""))
                assert abbreviates(expected, output), f"{command}{output}"


@needs_full_node("the guides describe a single node")
@pytest.mark.slow
def test_the_guide_moves_a_database_by_dump_and_restore() -> None:
    preparation, dump_and_restore, *_ = code_blocks(read_guide("from-postgresql"), "sh")
    with Oracle(port=free_port()) as old, Server() as server:
        old.execute("CREATE ROLE clerk")
        old.execute("CREATE DATABASE shop")
        servers = f"OLD=postgresql://postgres@127.0.0.1:{old.port}; NEW=postgresql://postgres@127.0.0.1:5433\n"
        table = "CREATE TABLE orders AS SELECT 7 AS id; ALTER TABLE orders OWNER TO clerk"
        run_in_shell(server, f'{servers}psql "$OLD/shop" -c "{table}"')

        output = run_in_shell(server, servers + preparation + dump_and_restore)

        assert re.findall(r"(?i)error: +(.*)", output) == ['role "postgres" already exists'], output
        query = "SELECT tableowner, (SELECT sum(id) FROM orders) FROM pg_tables WHERE tablename = 'orders'"
        for database, expected in (("trial", "clerk|\n"), ("shop", "clerk|7\n")):
            assert run_in_shell(server, f'{servers}psql "$NEW/{database}" -Atc "{query}"') == expected
