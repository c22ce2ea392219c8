"""A member that has just given up its tables ignores what was meant for the sessions of its predecessor."""

from __future__ import annotations

from unittest.mock import Mock

from deploy.control.service.channel import Evacuate, Shed
from deploy.control.service.moved_sessions import MovedSessions


def test_a_node_without_sql_moves_and_adopts_no_session() -> None:
    moved, connected = MovedSessions(Mock(listener=None), Mock()), Mock()
    moved.shed(Shed(1))
    moved.evacuate(Evacuate(may_move=True))
    moved.adopt(connected)
    assert not len(moved)
    connected.close.assert_called_once_with()
