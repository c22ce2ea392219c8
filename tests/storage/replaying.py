"""A storage view to compare with, built from all events."""

from collections.abc import Iterable
from pathlib import Path

from journal.event import Event
from storage.comparison import apply_all
from storage.view import StorageView


def replay(events: Iterable[Event], path: Path, *, chunk: int = 500) -> StorageView:
    """Build a new storage view at `path` by replaying `events`."""
    view = StorageView(path)
    apply_all(view, events, chunk=chunk)
    return view
