"""Which notices reach the client when a statement runs several times. tests/frontend/session/test_statement_retry.py compares whole answers with PostgreSQL's."""

from __future__ import annotations

from types import SimpleNamespace
from typing import cast

from frontend.session.state.notices import REMEMBERED_MAX, Notices
from frontend.wire.session_contract import Connection


def notices_to(sent: list[bytes]) -> Notices:
    return Notices(cast(Connection, SimpleNamespace(send=sent.append)))


def test_what_only_an_earlier_try_has_sent_is_new_for_the_next_statement() -> None:
    sent: list[bytes] = []
    notices = notices_to(sent)
    mark = notices.mark()
    notices.send(b"a")
    notices.begin_again(mark)
    notices.end_statement()
    notices.send(b"a")
    assert sent == [b"a", b"a"]


def test_a_statement_that_loses_its_commit_and_then_waits() -> None:
    sent: list[bytes] = []
    notices = notices_to(sent)
    committing = notices.mark()
    notices.send(b"a")
    notices.begin_again(committing)
    settling = notices.mark()
    notices.send(b"a")
    notices.begin_again(settling)
    notices.send(b"a")
    notices.send(b"b")
    assert sent == [b"a", b"b"]


def test_only_the_latest_are_remembered() -> None:
    sent: list[bytes] = []
    notices = notices_to(sent)
    messages = [b"%d" % number for number in range(REMEMBERED_MAX + 1)]
    mark = notices.mark()
    for _ in range(2):
        for message in messages:
            notices.send(message)
        notices.begin_again(mark)
    assert sent == [*messages, messages[0]]
