"""Only `journal.system` makes Linux's own calls, and its portable variant handles what macOS does differently.

Method: search the source, and call `journal.system.posix` directly with failing system calls.
"""

from __future__ import annotations

import errno
import fcntl
import os
import re
import resource
import socket
from pathlib import Path
from unittest.mock import Mock

import pytest

from frontend.wire.auth.admission import Authenticator
from journal.system import linux, posix
from tests.portable.site.sitecustomize import LINUX_NAMES
from tests.server import CHECKOUT

LINUX_ONLY = (
    "deploy/tools/cli/background.py",
    "deploy/server/confinement.py",
    "deploy/control/fleet/",
    "deploy/hosts/",
    "deploy/server/keys/",
    "deploy/server/node/secondary_",
    "deploy/control/machine.py",
    "deploy/control/service/",
    "deploy/server/debug/collectors.py",
    "deploy/server/debug/log_copy.py",
    "deploy/server/debug/stacks.py",
)


def test_linux_calls_stay_in_the_layer() -> None:
    patterns = {module: rf"\b{module}(\.| import .*\b)({names})\b" for module, names in LINUX_NAMES.items()}
    banned = re.compile("|".join([*patterns.values(), r"""os\.fsync|["']/(proc|sys)\b|CDLL\(None|system\.linux"""]))
    candidates = re.compile("|".join([*patterns, "/proc", "sys", "CDLL"]))  # much faster than `banned`
    found = [
        f"{path}: {line}"
        for package in ("journal", "storage", "frontend", "deploy")
        for path in (CHECKOUT / package).rglob("*.py")
        if not str(path.relative_to(CHECKOUT)).startswith(("journal/system/", *LINUX_ONLY))
        for line in filter(candidates.search, path.read_text().splitlines())
        if banned.search(line)
    ]
    assert not found


def test_both_variants_have_the_same_names() -> None:
    public = re.compile(r"^(?:def |class )?([a-zA-Z]\w*)(?:\(|:| =)", re.MULTILINE)
    common, _ = Path(linux.__file__).read_text().split("without a portable counterpart")
    assert set(public.findall(common)) == set(public.findall(Path(posix.__file__).read_text()))


@pytest.mark.parametrize("getpeereid", [None, lambda *_: -1])
def test_an_unknown_peer_is_refused(getpeereid: object, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(posix, "_getpeereid", getpeereid)
    with socket.socket(socket.AF_UNIX) as connected:
        assert Authenticator.is_peer(Mock(), Mock(), posix.user_of(connected), "postgres") is False


def test_plain_fsync_replaces_only_an_unsupported_full_fsync(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", Mock(side_effect=[0, OSError(errno.EIO, ""), OSError(errno.ENOTSUP, "")]))
    monkeypatch.setattr(os, "fsync", plain := Mock())
    posix.fdatasync(1)
    with pytest.raises(OSError):
        posix.fdatasync(2)
    posix.fdatasync(3)
    plain.assert_called_once_with(3)


def test_an_infinite_hard_limit_gives_a_finite_soft_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _: (256, resource.RLIM_INFINITY))
    monkeypatch.setattr(resource, "setrlimit", set_limit := Mock())
    posix.raise_file_limit()
    set_limit.assert_called_once_with(resource.RLIMIT_NOFILE, (10240, resource.RLIM_INFINITY))
