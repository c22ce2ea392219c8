"""The MCP Inspector's command line uses every tool of `boreal mcp`, over both transports.

It runs the same scripts as the SDK's client in tests/deploy/tools/mcp, with one Inspector process for each call.
"""

from __future__ import annotations

import contextlib
import json
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest

from loadtest.target import foreign_environment
from tests.deploy.tools.mcp.tasks import TOOLS, Agent, run_all
from tests.deploy.tools.mcp.test_server import COMMAND, TOKEN, http_server, new_database
from tests.products.products import Product, environment
from tests.server import Server

INSPECTOR = Product("mcp-inspector", "", ("@modelcontextprotocol/inspector@2",))
NODE_VERSION_MIN = (26, 0)


def has_node() -> bool:
    if shutil.which("npm") is None:
        return False
    version = subprocess.check_output(["node", "--version"], text=True)
    return tuple(map(int, version[1:].split(".")[:2])) >= NODE_VERSION_MIN


@pytest.mark.release
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("transport", ["http", "stdio"])
def test_the_inspector_does_the_tasks(transport: str, tmp_path: Path) -> None:
    if not has_node():
        pytest.skip("needs npm and Node.js 26 or later")
    program, config = environment(INSPECTOR) / "node_modules/.bin/mcp-inspector", tmp_path / "servers.json"

    def inspect(*arguments: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [program, "--cli", "--config", config, "--server", "boreal", "--connect-timeout", "600000", *arguments],
            capture_output=True,
            text=True,
            env={**foreign_environment(), "HOME": str(tmp_path)},
            check=False,
        )

    def call(name: str, arguments: dict[str, Any]) -> Any:
        done = inspect("--method", "tools/call", "--tool-name", name, "--tool-args-json", json.dumps(arguments))
        assert done.stdout, done.stderr  # the exit status is not 0 for a tool's error result either
        return json.loads(done.stdout)

    with Server() as node, contextlib.ExitStack() as stack:
        dsn = new_database(node, "inspected")
        if transport == "http":
            url = stack.enter_context(http_server(dsn, node))
            server = {"type": "http", "url": url, "headers": {"Authorization": f"Bearer {TOKEN}"}}
        else:
            arguments = [*COMMAND[1:], dsn, "--allow-writes", "--label", "test"]
            server = {"command": COMMAND[0], "args": arguments, "cwd": str(node.checkout)}
        config.write_text(json.dumps({"mcpServers": {"boreal": server}}))
        listed = inspect("--method", "tools/list", "--strict")  # fails on schemas that some clients cannot read
        assert listed.returncode == 0, listed.stderr
        assert {tool["name"] for tool in json.loads(listed.stdout)["tools"]} == TOOLS
        print(listed.stderr)
        run_all(Agent(call), dsn)
