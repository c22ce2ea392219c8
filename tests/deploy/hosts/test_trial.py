"""The parts of `boreal fleet check` that run on a host, and the service's variables.

Method: this machine is the host. The expected values of the variables follow "EnvironmentFile=" in systemd.exec(5).
"""

from __future__ import annotations

import os
import socket
from pathlib import Path

import pytest

from deploy.hosts import probe, trial
from deploy.hosts.trial import TrialOrder, run_trial
from deploy.hosts.variables import parse_variables, use_service_variables


@pytest.fixture(autouse=True)
def environment(monkeypatch: pytest.MonkeyPatch) -> dict[str, str]:
    monkeypatch.setattr(os, "environ", own := {})
    return own


def test_the_syntax_of_variables() -> None:
    text = '# a\n; b=c\n\n A = two words \r\nB=\'$x \\ "\ny\'\nC="\\"\\$ \\n"\nD=a\\\nb\\\\#\nE=\nF=a=b\'c'
    expected = {"A": "two words", "B": '$x \\ "\ny', "C": '"$ \\n', "D": "ab\\#", "E": "", "F": "a=b'c"}
    assert parse_variables(text) == expected
    for invalid in ("A=1\nsecret", "A=1\nB= 'secret", "A=1\n2B=secret"):
        with pytest.raises(ValueError, match=r"^line 2 is not NAME=VALUE, without `export`$"):
            parse_variables(invalid)


@pytest.mark.parametrize(
    ("own", "added"),
    [
        ({}, {"AWS_ACCESS_KEY_ID": "bucket", "AWS_ENDPOINT_URL": "url", "VAULT_ADDR": "vault"}),
        ({"AWS_ACCESS_KEY_ID": "mine", "VAULT_ADDR": "mine"}, {}),
        (
            {"AWS_ACCESS_KEY_ID": "of dsql.env", "AWS_ENDPOINT_URL_DSQL": "api"},
            {"AWS_ACCESS_KEY_ID": "bucket", "AWS_ENDPOINT_URL": "url", "VAULT_ADDR": "vault"},
        ),
    ],
)
def test_commands_get_the_variables_of_the_service(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, environment: dict[str, str], own: dict, added: dict
) -> None:
    file = tmp_path / "service.env"
    file.write_text("AWS_ACCESS_KEY_ID=bucket\nAWS_ENDPOINT_URL=url\nVAULT_ADDR=vault\nBOREAL_AWAKE_MAX=1\n")
    monkeypatch.setattr("deploy.hosts.variables.VARIABLES_FILE", str(file))
    environment.clear()
    environment.update(own)
    use_service_variables()
    assert environment == own | added


def findings(configuration: str, **variables: str) -> str:
    return " ".join(each.text for each in run_trial(TrialOrder(configuration, variables)))


def test_a_directory_and_a_key_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    configuration = f'backup_target = "{tmp_path}/target"\nkms_key = "file:{tmp_path}/key"'
    assert "target is not the absolute path of a directory" in (found := findings(configuration))
    assert "kms_key does not work" in found

    (tmp_path / "target").mkdir()
    (tmp_path / "key").write_bytes(bytes(32))
    monkeypatch.setattr(trial, "_HIDDEN", (str(tmp_path.resolve()),))
    assert "the service cannot see" in findings(configuration)
    monkeypatch.setattr(trial, "_HIDDEN", ())
    assert findings(configuration) == ""
    assert not [each for each in (tmp_path / "target").rglob("*") if each.is_file()]
    assert "would refuse its settings" in findings(configuration, BOREAL_AWAKE_MAX="many")


def test_a_silent_kms_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(trial, "ANSWER_SECONDS_MAX", 0.05)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        monkeypatch.setattr("deploy.server.keys.kms.wrap", lambda *_: silent.accept())
        assert "kms_key gave no answer" in findings('kms_key = "vault:transit/key"')
        socket.create_connection(silent.getsockname()).close()


def test_the_probe_finds_data_that_would_be_left_behind(tmp_path: Path) -> None:
    default, chosen, unit = tmp_path / "default", tmp_path / "disk" / "chosen", tmp_path / "unit"
    order = {"service_directory": str(default), "mount_file": str(unit), "key_name": "fleet.key"}

    def former(directory: Path) -> object:
        return probe._disk(order | {"data_directory": str(directory)})["former_directory"]

    default.mkdir()
    assert former(chosen) == ""
    (default / "fleet.key").touch()
    assert (former(default), former(chosen)) == ("", str(default))

    chosen.parent.mkdir()
    default.rename(chosen)
    unit.write_text(f"[Mount]\nWhat={chosen}\n")
    assert (former(default), former(chosen)) == (str(chosen), "")
