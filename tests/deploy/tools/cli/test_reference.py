"""The reference documents all settings, commands, metrics, sys relations, SQLSTATEs and error classes.

Method: regenerate the pages from the tables in the code and compare them with the committed files. Each declaration
must appear on its page, and each SQLSTATE must have PostgreSQL's name. The handwritten pages must mention every command
and exit status.
"""

from __future__ import annotations

import json
import re
import subprocess
import sys

import psycopg.errors

from deploy.server.config import SECTIONS, SingleNodeConfig
from deploy.server.monitoring.metrics import METRICS
from deploy.server.node import exit_status
from deploy.tools.cli import main, reference
from frontend.settings.settings import EFFECTIVE, HARMLESS


def committed(name: str) -> str:
    return (reference.DIRECTORY / name).read_text("utf-8")


def test_pages_are_current() -> None:
    # Generate the pages in a separate process, so that the imports of other tests cannot add entries.
    script = (
        "import json; from deploy.tools.cli import reference; print(json.dumps({name: make() for name, make in "
        "reference.PAGES.items()}))"
    )
    made = subprocess.run(
        [sys.executable, "-c", script], capture_output=True, text=True, check=True, cwd=reference.ROOT
    )
    stale = [name for name, text in json.loads(made.stdout).items() if text != committed(name)]
    assert not stale, "run `python -m deploy.tools.cli.reference`"


def test_every_setting() -> None:
    page = committed("settings.md")
    assert all(set(reference.setting_meanings(each)) == set(each.__struct_fields__) for each in SECTIONS)
    for name in (*SingleNodeConfig.__struct_fields__, *(each.name for each in (*EFFECTIVE, *HARMLESS))):
        assert f"| `{name}` |" in page
    assert not [name for name in ("members", "roles", "peer_port", "election_ms") if f"| `{name}` |" in page]
    stable = re.findall(r"^\| `(\w+)`", page.partition("## Advanced")[0], re.MULTILINE)
    assert set(stable) == set(reference.STABLE_SETTINGS)
    assert all(each.effect for each in (*EFFECTIVE, *HARMLESS))


def test_every_command_and_option() -> None:
    page = committed("commands.md")
    for name, command in reference.all_commands(main.main, "boreal"):
        assert f"## {name}\n" in page
        assert command.help
        for parameter in [each for each in command.params if not getattr(each, "hidden", False)]:
            assert (
                parameter.opts[0]
                if parameter.param_type_name == "option"
                else parameter.metavar or parameter.opts[0].upper()
            ) in page


def test_every_metric() -> None:
    page = committed("metrics.md")
    for metric in METRICS:
        assert f"`{metric.name}" in page
        assert metric.help.endswith(".")


def test_every_sqlstate_has_postgresqls_name() -> None:
    found = reference.sqlstates()
    for state in found:
        name = reference.CONDITIONS[state]
        if state.startswith("01") or state in ("00000", "XX000"):
            continue  # psycopg has no classes for warnings
        expected = re.sub(r"(?<!^)(?=[A-Z])", "_", psycopg.errors.lookup(state).__name__).lower()
        assert name.replace("_", "") == expected.rstrip("_").replace("_", "")


def test_every_error_class_is_documented() -> None:
    page = committed("errors.md")
    for each in reference.error_classes():
        assert each.__doc__
        assert f"{each.__module__}.{each.__name__}" in page


def test_every_exit_status_is_documented() -> None:
    page = (reference.ROOT / "docs" / "reference" / "troubleshoot.md").read_text("utf-8")
    for status in (
        0,
        exit_status.EXIT_ERROR,
        exit_status.EXIT_JOURNAL,
        exit_status.EXIT_VIEW,
        exit_status.EXIT_FAILURE,
    ):
        assert f"| {status} |" in page
