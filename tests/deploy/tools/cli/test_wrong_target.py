"""No command falls back on another database than the one that was meant, or starts one with other options.

Method: a running node is the bystander that the search could find. The commands run in this process.
"""

from __future__ import annotations

import errno
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import click
import msgspec
import pytest

from deploy.control.service.settings import ADDRESSES_NAME, Addresses
from deploy.server import config
from deploy.tools.cli import discovery, remembered, status
from deploy.tools.cli.main import start
from tests.deploy.tools.cli.test_local_fleet import boreal
from tests.server import Server

pytestmark = [pytest.mark.long, pytest.mark.needs_full_node("the commands use its directory")]
CLIENTS = ["load", "stream", "data history show", "data undo 1", "sql -c 'SELECT 1'"]


@pytest.fixture(scope="module")
def node() -> Iterator[Server]:
    with Server() as server:
        yield server


@pytest.fixture(autouse=True)
def _bystander(node: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("os.execve", Mock(side_effect=AssertionError("the load has started")))
    Path("boreal-data").symlink_to(node.data)


@pytest.mark.parametrize("command", ["load", "stream", "data history show", "data undo 1", "data usage", "status"])
def test_an_unset_shell_variable_is_no_target(command: str) -> None:
    output = boreal(f"{command} ''", None)
    assert "not a postgresql:// URL" in output or "name is empty" in output


@pytest.mark.parametrize("stopped", ["boreal-data", "boreal-service"])
@pytest.mark.parametrize("command", [*CLIENTS, "status"])
def test_a_stopped_database_here_ends_the_search(
    node: Server, monkeypatch: pytest.MonkeyPatch, command: str, stopped: str
) -> None:
    monkeypatch.setattr(discovery, "at_socket", lambda _: discovery.in_directory(node.data))
    monkeypatch.setattr(status, "DEFAULT_URL", f"http://127.0.0.1:{node.http_port}")
    Path("boreal-data").unlink()
    Path(stopped).mkdir()
    assert f"running in {stopped}" in boreal(command + " -t none" * (command == "stream"), 1)


@pytest.mark.parametrize("variable", ["PGDATABASE", "PGUSER"])
def test_stream_follows_the_variables(node: Server, monkeypatch: pytest.MonkeyPatch, variable: str) -> None:
    monkeypatch.setenv(variable, "other")
    assert '"other"' in boreal(f"stream http://127.0.0.1:{node.http_port} -t none", 1)


@pytest.mark.parametrize(
    "command", ["status shop", "data backup b --cluster shop", "data history erase --cluster shop"]
)
def test_variables_of_another_fleet(monkeypatch: pytest.MonkeyPatch, command: str) -> None:
    Path("boreal-service/clusters").mkdir(parents=True)
    here = Addresses(api_url="https://here", region="r", pg_address="", pg_port=1, ca_file="", zone="")
    Path("boreal-service", ADDRESSES_NAME).write_bytes(msgspec.json.encode(here))
    monkeypatch.setenv("AWS_ENDPOINT_URL_DSQL", "https://there")
    refusal = "is set, but there is no access key" if "backup" not in command else "names https://there"
    assert f"AWS_ENDPOINT_URL_DSQL {refusal}" in boreal(command, 1)


@pytest.mark.parametrize("command", [*CLIENTS, "data history erase", "status", "stop"])
def test_the_directory_in_the_variable_of_start(monkeypatch: pytest.MonkeyPatch, command: str) -> None:
    monkeypatch.setenv("BOREAL_DATA_DIRECTORY", "meant")
    Path("meant").mkdir()
    assert "running in meant" in boreal(command + " -t none" * (command == "stream"), 1)


def restart(**flags: Any) -> config.Config:
    with click.Context(start):
        options = remembered.recall({str(each.name): None for each in start.params} | flags, ".")
        remembered.remember(options, Path())
    return config.load(None, {}, options)


def test_a_variable_does_not_erase_a_remembered_option(monkeypatch: pytest.MonkeyPatch) -> None:
    restart(profile="dsql")
    monkeypatch.setenv("BOREAL_PROFILE", "dsql")
    restart()
    monkeypatch.delenv("BOREAL_PROFILE")
    assert restart().node.profile == "dsql"  # the default would trust local clients


def test_an_option_replaces_the_remembered_one() -> None:
    restart(processes=3)
    assert restart(processes=2) == restart() == config.load(None, {}, {"processes": 2})


def test_new_options_work_on_a_full_disk(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    monkeypatch.setattr(remembered, "replace_file", Mock(side_effect=OSError(errno.ENOSPC, "full")))
    restart(pg_port=1)
    assert "could not remember" in capsys.readouterr().err
