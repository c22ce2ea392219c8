"""Tests of which notices reach the client when a statement is retried.

tests/frontend/session/test_statement_retry.py compares complete responses with PostgreSQL's.
"""

from __future__ import annotations

from types import SimpleNamespace
from typing import cast

from frontend.session.state.notices import REMEMBERED_MAX, Notices
from frontend.wire.session_contract import Connection


def notices_to(sent: list[bytes]) -> Notices:
    return Notices(cast(Connection, SimpleNamespace(send=sent.append)))


def test_a_notice_from_an_earlier_attempt_does_not_suppress_one_of_the_next_statement() -> None:
    sent: list[bytes] = []
    notices = notices_to(sent)
    mark = notices.mark()
    notices.send(b"a")
    notices.begin_retry(mark)
    notices.end_statement()
    notices.send(b"a")
    assert sent == [b"a", b"a"]


def test_notices_are_sent_once_across_a_commit_retry_and_a_lock_wait() -> None:
    sent: list[bytes] = []
    notices = notices_to(sent)
    committing = notices.mark()
    notices.send(b"a")
    notices.begin_retry(committing)
    settling = notices.mark()
    notices.send(b"a")
    notices.begin_retry(settling)
    notices.send(b"a")
    notices.send(b"b")
    assert sent == [b"a", b"b"]


def test_only_the_latest_notices_are_remembered() -> None:
    sent: list[bytes] = []
    notices = notices_to(sent)
    messages = [b"%d" % number for number in range(REMEMBERED_MAX + 1)]
    mark = notices.mark()
    for _ in range(2):
        for message in messages:
            notices.send(message)
        notices.begin_retry(mark)
    assert sent == [*messages, messages[0]]
