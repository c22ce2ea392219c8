"""The vocabulary check finds rejected words in prose, identifiers and file names, and accepts ordinary English."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.docs import vocabulary


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("Nobody reads the catalogue.", ["nobody", "catalogue"]),
        ("if self._is_overtaken:", ["overtaken"]),
        ("class ErrandQueue:", ["errand"]),
        ("DOORS_MAX = 4", ["doors"]),
        ("def run_at_once():", ["at once"]),
        ("the carriage stops", ["carriage"]),
        ("class LocalGateways:", ["local gateways"]),
        ('metric(node, "boreal_local_gateways_missing")', []),
        ("from storage.mvcc import version_archive", ["version archive"]),
        ("literal carriage return found in data", []),
        ("recommend an amendment, besides the copyrights", []),
        ('USER = "nobody"  # vocabulary: allow', []),
    ],
)
def test_rejected_words(line: str, words: list[str]) -> None:
    assert [word for word, _ in vocabulary.rejected_words(line)] == words


@pytest.mark.parametrize(
    ("name", "text", "expected"),
    [
        ("a.md", "Fine.\nIts behaviour.\n", ['a.md:2: "behaviour": behavior']),
        ("upkeep.py", "", ['upkeep.py:0: "upkeep": maintenance']),
        ("utils.py", "", ["utils.py: name the module after the concept that it holds"]),
        ("utils.md", "", []),
    ],
)
def test_findings(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, text: str, expected: list[str]) -> None:
    monkeypatch.setattr(vocabulary, "ROOT", tmp_path)
    (tmp_path / name).write_text(text)
    assert list(vocabulary.findings(Path(name))) == expected
