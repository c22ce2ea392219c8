"""Tests that the stories succeed under different seeds, and that the documented traces match their output."""

from __future__ import annotations

import sys

import pytest

from tests.simulation.__main__ import main
from tests.simulation.stories import DOCUMENT, SEED, STORIES, run_story, with_output


@pytest.mark.parametrize("name", STORIES)
def test_story_succeeds_with_every_latency_profile(name: str) -> None:
    """`run_story` raises if a Raft property is violated or the members disagree at the end."""
    traces = {run_story(name, seed) for seed in range(SEED, SEED + 8)}
    assert {trace.splitlines()[1].rpartition(" ")[2] for trace in traces} == {"rack", "metro", "regions"}


def test_the_document_shows_what_the_command_prints(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    document = DOCUMENT.read_text("utf-8")
    assert document == with_output(document), (
        "run `python -m tests.simulation.stories`, and see whether the text still fits"
    )
    for name in STORIES:
        monkeypatch.setattr(sys, "argv", ["tests.simulation", "--story", name])
        assert main() == 0
        for chapter in capsys.readouterr().out.strip().split("\n\n"):
            assert f"```\n{chapter}\n```\n" in document
