"""A CDC consumer that reads the workload's tables over HTTP, and continues at the next gateway after any failure."""

from __future__ import annotations

import http.client
import json
import time
import urllib.request
from collections.abc import Sequence
from contextlib import suppress
from itertools import cycle, zip_longest
from typing import Any

from deploy.server.monitoring.status import fetch_status
from journal.event import Event
from tests.checker.history import Content, Key
from tests.cluster.chaos.judgement import PREFIXES, Decoder
from tests.local_cluster import NodePlace

SILENT_SECONDS_MAX = 3.0
CONNECTION_SECONDS_MAX = 4.0
"""The consumer also leaves a gateway that works, so that faults find it at any of them."""
FINISH_SECONDS_MAX = 60.0
RETRY_SECONDS = 0.1

Change = tuple[int, Key, Content | None, Content]
"""(journal position, key, content before, content after). The workload deletes no rows."""


class Consumer:
    """Records every change that it receives. The journal must have exactly the same ones."""

    def __init__(self, nodes: Sequence[NodePlace]) -> None:
        self._nodes = nodes
        self._cursor = "beginning"
        self._deadline = float("inf")
        self._last_position: int | None = None
        self.changes: list[Change] = []
        self.connections_count = 0

    def finish(self) -> None:
        """Make `run` return once it has every commit so far."""
        self._deadline = time.monotonic() + FINISH_SECONDS_MAX

    def run(self) -> None:
        """Consume the stream until `finish` has been called and the stream is idle. This method blocks."""
        for node in cycle(self._nodes):
            with suppress(OSError, http.client.HTTPException):  # a fault; `compare` finds whatever is lost
                if self._follow(node):
                    return
            if time.monotonic() > self._deadline:
                return
            time.sleep(RETRY_SECONDS)

    def _follow(self, node: NodePlace) -> bool:
        """Read from one gateway for a while. Return whether the consumer has finished."""
        if self._last_position is None and self._deadline < float("inf"):
            statuses = (fetch_status(each.url, seconds_max=SILENT_SECONDS_MAX) for each in self._nodes)
            self._last_position = max(status.position for status in statuses)
        url = f"{node.url}/v1/stream?heartbeat=0.5&tables={','.join(PREFIXES)}&from={self._cursor}"
        with urllib.request.urlopen(url, timeout=SILENT_SECONDS_MAX) as response:
            self.connections_count += 1
            leave_at = time.monotonic() + CONNECTION_SECONDS_MAX
            for text in response:
                if not text.endswith(b"\n") or "error" in (line := json.loads(text)):
                    break
                for change in line.get("changes", ()):
                    key = f"{PREFIXES[change['table'].removeprefix('public.')]}{change['after']['id']}"
                    before = _content(change["before"]) if "before" in change else None
                    self.changes.append((line["position"], key, before, _content(change["after"])))
                self._cursor = line["cursor"]
                if (
                    self._last_position is not None
                    and line.get("heartbeat", {}).get("position", 0) >= self._last_position
                ):
                    return True
                if time.monotonic() > leave_at:
                    break
        return False

    def compare(self, events: Sequence[Event], decode: Decoder) -> list[str]:
        """Return the first difference between the received changes and the journal's, or an empty list."""
        expected: list[Change] = []
        contents: dict[Key, Content] = {}
        for event in events:
            for key, content in decode(event):
                expected.append((event.position, key, contents.get(key), content))
                contents[key] = content
        is_ordered = [change[0] for change in self.changes] == sorted(change[0] for change in self.changes)
        pairs = zip_longest(*(sorted(each, key=lambda change: change[:2]) for each in (self.changes, expected)))
        wrong = [f"the change stream has {got} where the journal has {due}" for got, due in pairs if got != due]
        return wrong[:1] if is_ordered else ["the change stream is not in commit order"]


def _content(row: dict[str, Any]) -> Content:
    _, content = row.values()
    return tuple(content) if isinstance(content, list) else content
