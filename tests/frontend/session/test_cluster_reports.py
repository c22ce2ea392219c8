"""A node's report to another is bounded, and the asking node can use one that was cut at its bound.

Method: call the handlers with reports that a real cluster would take minutes to accumulate.
"""

from __future__ import annotations

from typing import Any
from unittest.mock import Mock

import pytest

from frontend.evaluation.system_information import LockRow
from frontend.session.state.region_requests import serve_report
from frontend.session.system.pg_locks import _with_current_ids
from journal.channel import Kind, encode
from journal.frames import FRAME_BYTES_MAX


@pytest.mark.parametrize(
    ("size_bytes", "unsent_bytes", "is_sent"), [(10 << 20, 0, True), (FRAME_BYTES_MAX, 0, False), (1, 32 << 20, False)]
)
def test_no_report_breaks_the_link_that_the_locks_share(size_bytes: int, unsent_bytes: int, is_sent: bool) -> None:
    services, kind, replies = Mock(), Kind[int, bytes]("report"), list[Any]()
    serve_report(services, kind, bytes)
    _, answer = services.region.serve.call_args.args
    answer(Mock(unsent_bytes=unsent_bytes), size_bytes, replies.append)
    assert [kind.decode_reply(bytearray(encode(each))) is not None for each in replies] == [is_sent]


def test_a_wait_is_listed_even_if_the_row_of_its_holder_was_cut_off() -> None:
    """150 sessions that wait for a row which 150 others share are enough for that."""
    wait = LockRow("transactionid", None, None, None, None, 7, "ShareLock", False, 1, transactionid=2**32 + 5)
    assert _with_current_ids([wait]) == [wait._replace(transactionid=5)]
