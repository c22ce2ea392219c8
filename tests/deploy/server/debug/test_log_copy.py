"""The copy of a host's log has the newest records, stays within its size, and survives bad senders and a bad disk."""

from __future__ import annotations

import contextlib
import logging
import re
import time
from pathlib import Path

import msgspec
import pytest

from deploy.server import logs
from deploy.server.debug import log_copy
from deploy.server.debug.log_copy import Entry, Sender
from frontend.access import audit


def record(message: str, level: int = logging.INFO, name: str = "deploy.test", at: float = 100.0) -> logging.LogRecord:
    return logging.makeLogRecord({"name": name, "levelno": level, "msg": message, "created": at})


def texts(directory: Path, since: float = 0, level: int = 0, count: int = 1000, size: int = 1 << 20) -> list[str]:
    return [each.text.removeprefix("deploy.test: ") for each in log_copy.read(directory, since, level, count, size)]


def send(directory: Path, *records: logging.LogRecord, redacts: bool = False) -> None:
    with log_copy.keep(directory):
        sender = Sender(directory, redacts=redacts)
        with sender.socket:
            for each in records:
                sender(each)


def test_every_limit_keeps_the_newest_records(tmp_path: Path) -> None:
    send(tmp_path, *[record(str(number), logging.ERROR if number % 2 else 20, at=number) for number in range(10)])
    assert texts(tmp_path, count=3) == texts(tmp_path, since=7) == ["7", "8", "9"]
    assert texts(tmp_path, since=1, count=3) == texts(tmp_path, size=3 * len("deploy.test: 7")) == ["7", "8", "9"]
    assert texts(tmp_path, level=logging.WARNING, count=2) == ["7", "9"]


def test_the_files_are_bounded_and_outlast_a_restart(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_copy, "FILE_BYTES_MAX", 500)
    for first in (0, 50):
        send(tmp_path, *[record(str(number)) for number in range(first, first + 50)])
    found = list(map(int, texts(tmp_path)))
    assert found == list(range(found[0], 100))
    assert 500 <= sum(file.stat().st_size for file in (tmp_path / "log").iterdir()) < 1100


def test_a_sender_never_waits_and_reports_what_it_has_lost(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with log_copy.keep(tmp_path):
        sender = Sender(tmp_path)
        with sender.socket as connected, monkeypatch.context() as patch:
            patch.setattr(sender, "socket", connected.dup())
            sender.socket.close()
            sender(record("lost"))
            patch.undo()
            sender(record("kept"))
            assert not connected.getblocking()
    loss, kept = texts(tmp_path)
    assert ("lacks 1 record(s)" in loss, kept) == (True, "kept")


def test_a_failed_write_is_reported_after_the_next(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    append = log_copy._append

    def fail_halfway(folder: Path, lines: bytes) -> None:
        append(folder, lines[:9] if b"second" in lines else lines)
        if b"second" in lines:
            raise OSError("no space left")

    monkeypatch.setattr(log_copy, "_append", fail_halfway)
    send(tmp_path, record("first"), record("second"), record("third"))
    first, loss, third = texts(tmp_path)
    assert (first, "lacks 1 record(s)" in loss, third) == ("first", True, "third")


def test_hostile_senders_cannot_break_the_log(tmp_path: Path) -> None:
    forged = [
        Entry(1e300, 20, "far"),
        Entry(1.0, 20, "\x1b[2J"),
        Entry(1.0, 20, "x" * 100_000),
        Entry(1.0, 1 << 70, ""),
    ]
    with log_copy.keep(tmp_path):
        sender = Sender(tmp_path)
        with sender.socket:
            for packet in (b"\xff", b"[" * 60_000, *map(msgspec.json.encode, forged)):
                sender.socket.setblocking(True)
                sender.socket.send(packet)
            sender(record("a\x1b\udcff" + "é" * 100_000))
    [text] = texts(tmp_path)
    assert text.startswith("a\\x1b?éé")
    assert len(text) < log_copy.RECORD_CHARACTERS_MAX


@pytest.mark.parametrize("packet", [b"x", msgspec.json.encode(Entry(1.0, 20, "flood" * 100))], ids=["invalid", "valid"])
def test_a_node_that_floods_is_not_read(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, packet: bytes) -> None:
    monkeypatch.setattr(log_copy, "NODE_BYTES_PER_SECOND", 0.001)  # The first packet exhausts that for hours.
    monkeypatch.setattr(logs, "PAUSE_SECONDS", 3600)
    monkeypatch.setattr(log_copy, "STOP_SECONDS_MAX", 600)
    with log_copy.keep(tmp_path):
        hostile, quiet, sent_count = Sender(tmp_path, "cluster a: "), Sender(tmp_path, "cluster b: "), 0
        with hostile.socket, quiet.socket:
            hostile.socket.settimeout(0.2)
            with contextlib.suppress(TimeoutError):
                while sent_count < 20_000:
                    hostile.socket.send(packet)
                    sent_count += 1
            quiet(record("kept"))
    assert sent_count < log_copy.DROPPED_PACKETS_MAX
    *kept, notice = texts(tmp_path)
    assert [each for each in kept if "flood" not in each] == ["cluster b: kept"]
    assert len(kept) <= 2
    assert f"cluster a: dropped {sent_count - 1} record(s)" in notice


def test_a_node_is_read_again_after_its_pause(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(logs, "BURST_SECONDS", 0)
    monkeypatch.setattr(logs, "PAUSE_SECONDS", 0.05)
    with log_copy.keep(tmp_path):
        sender = Sender(tmp_path, "cluster a: ")
        with sender.socket:
            while not re.search("cluster a: dropped .*cluster a: next", " ".join(texts(tmp_path))):
                sender(record("next " + "x" * 200))
                sender(record("next"))
                time.sleep(0.01)


def test_an_encrypted_cluster_and_the_audit_log_leave_no_values(tmp_path: Path) -> None:
    slow = record("duration: 5 ms  statement: SELECT 'Mona'")
    send(tmp_path, slow, record("Lisa", name=audit.logger.name), redacts=True)
    assert texts(tmp_path) == ["duration: 5 ms  statement: (13 characters)"]


def test_the_error_that_ends_the_service_is_kept(tmp_path: Path) -> None:
    with pytest.raises(OSError, match="in use"), log_copy.keep(tmp_path):
        raise OSError("the port is in use")
    assert texts(tmp_path, level=logging.CRITICAL) == [
        "deploy.server.debug.log_copy: the service has failed: the port is in use"
    ]
    assert not (tmp_path / log_copy.SOCKET_NAME).exists()
