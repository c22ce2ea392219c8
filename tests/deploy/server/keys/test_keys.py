"""Tests of encryption at rest that need no root: key files, the grace period, and the keys of backups."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from deploy.server import logs
from deploy.server.backup.encryption import EncryptingTarget
from deploy.server.backup.status_file import read_record
from deploy.server.backup.target import DirectoryTarget
from deploy.server.config import ConfigError, load
from deploy.server.keys import directory, fscrypt, kms
from deploy.server.keys.kms import KeyInaccessible
from deploy.server.keys.watch import KeyWatch, key_problems
from deploy.server.monitoring.diagnostics import problems_of
from deploy.tools.cli.main import main
from tests.deploy.server.keys.places import key_file
from tests.deploy.server.monitoring.test_diagnostics import healthy
from tests.server import Server


@pytest.mark.parametrize("uri", ["shop", "file:relative", "vault:shop", "arn:aws:kms:eu-west-1:111122223333:alias/a"])
def test_malformed_uri_is_refused(uri: str) -> None:
    with pytest.raises(ConfigError, match="kms_key: .* is not one of"):
        load(None, {}, {"kms_key": uri})


@pytest.mark.parametrize(("content", "message"), [(bytes(32), "different key"), (b"secret\n", "must have 32 bytes")])
def test_wrong_key_file_is_a_refusal(tmp_path: Path, content: bytes, message: str) -> None:
    wrapped = kms.wrap(key_file(tmp_path / "key"), b"data key")
    assert kms.unwrap(wrapped) == b"data key"
    (tmp_path / "key").write_bytes(content)
    with pytest.raises(KeyInaccessible, match=f"was refused: .*{message}") as refusal:
        kms.unwrap(wrapped)
    assert "the file's path" in refusal.value.next_step


def test_silence_has_a_grace_period_and_a_refusal_has_none(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file, saved = tmp_path / "key", tmp_path / "saved"
    wrapped = kms.wrap(key_file(file), b"data key")
    monkeypatch.setattr(fscrypt, "read_wrapped_key", lambda _: wrapped)
    watch = KeyWatch(tmp_path, grace_seconds=100, now=0)
    assert (watch.check(50), watch.warning) == ("", "")
    file.rename(saved)
    assert "was refused" in watch.check(51)
    file.mkdir()  # an error that is not a refusal
    assert watch.check(140) == ""
    assert "stops in 10 s" in watch.warning
    assert "grace period" in watch.check(150)
    file.rmdir()
    saved.rename(file)
    assert (watch.check(160), watch.warning) == ("", "")


@pytest.mark.parametrize(
    ("device", "swap_max", "warns"),
    [("", "max", False), ("/dev/zram0", "max", False), ("/dev/sda2", "0", False), ("/dev/sda2", "max", True)],
)
def test_warning_about_swap(monkeypatch: pytest.MonkeyPatch, device: str, swap_max: str, warns: bool) -> None:
    files = {
        "/proc/swaps": f"Filename Type Size Used Priority\n{device}",
        "/proc/self/cgroup": "0::/system.slice/boreal.service",
        "/sys/fs/cgroup/system.slice/boreal.service/memory.swap.max": swap_max,
    }
    monkeypatch.setattr("deploy.server.keys.watch._text", files.__getitem__)
    monkeypatch.setattr("deploy.server.keys.watch._watches", [SimpleNamespace(warning="")])
    assert ["MemorySwapMax=0" in each for each in key_problems()] == [True] * warns


def test_backup_is_readable_only_with_its_present_kms_key(tmp_path: Path) -> None:
    target = EncryptingTarget(DirectoryTarget(tmp_path / "backup"))
    uri = key_file(tmp_path / "old")
    for name in ("a.age", "b.age"):  # two members that start together
        target.recipients = (target.add_kms_key(uri),)
        target.put(name, [b"row"])
    target.rewrap_keys(key_file(tmp_path / "new"))
    (tmp_path / "old").unlink()
    assert [target.with_kms_keys().read(name) for name in ("a.age", "b.age")] == [b"row", b"row"]
    (tmp_path / "new").unlink()
    with pytest.raises(KeyInaccessible):
        target.with_kms_keys()


def test_backup_that_a_rotation_left_out(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """The directory is plain, and only the commands take it for encrypted."""
    old, new, target = key_file(tmp_path / "old"), key_file(tmp_path / "new"), tmp_path / "backup"
    wrapped = [kms.wrap(old, b"data key")]
    monkeypatch.setattr(fscrypt, "read_wrapped_key", lambda _: wrapped[-1])
    monkeypatch.setattr(fscrypt, "write_wrapped_key", lambda _, key: wrapped.append(key))
    monkeypatch.setattr(directory, "forbid_core_dumps", lambda: None)
    monkeypatch.setattr(logs, "configure", lambda: None)
    advice, status = f"boreal auth key rotate-backup {target} --kms-key {new}", healthy()

    def boreal(*words: object) -> str:
        caplog.clear()
        done = CliRunner().invoke(main, [str(word) for word in words])
        assert done.exit_code == 0, done.output
        return done.output + caplog.text

    def problems() -> str:
        status.kms_key = directory.kms_key_of(node.data)
        return " ".join(problems_of(status, {}, read_record(node.data)))

    with Server(tmp_path) as node:
        assert "rotate" not in boreal("data", "backup", target, "--data", node.data) + problems()
        assert advice in boreal("auth", "key", "rotate", "--data", node.data, "--kms-key", new)
        assert advice in problems()
        assert advice in boreal("data", "backup", target, "--data", node.data)
        assert old in boreal("data", "backup", "list", target)
        boreal(*advice.split()[1:])
        assert "rotate" not in boreal("data", "backup", target, "--data", node.data) + problems()
