"""Overlapping faults of a link add up, and loss and low bandwidth cost a packet the time that they would under TCP.

Method: the functions take the time as an argument, and the random draws are given.
"""

from __future__ import annotations

import pytest

from deploy.server.sandbox.link_faults import BURST_SECONDS, Impairment, LinkFault, combine


def test_overlapping_faults_add_up_in_their_own_directions() -> None:
    one = LinkFault(outward=("b", "c"), delays_ms=(250,), loss=0.5, bytes_per_second=1000)
    other = LinkFault(outward=("b",), inward=("b",), delays_ms=(500,), loss=0.5, bytes_per_second=2000)
    assert combine([one, other], 0, {}) == {
        ("b", False): Impairment(0.75, 0.75, 1000),
        ("c", False): Impairment(0.25, 0.5, 1000),
        ("b", True): Impairment(0.5, 0.5, 2000),
    }


def test_packets_share_the_bandwidth_across_polls_of_the_file() -> None:
    faults = [LinkFault(outward=("b",), bytes_per_second=1000)]
    earlier = combine(faults, 0, {})
    assert earlier["b", False].transmit(500, 10.0) == pytest.approx(10.5 - BURST_SECONDS)
    assert combine(faults, 0, earlier)["b", False].transmit(1000, 10.1) == pytest.approx(11.5 - BURST_SECONDS)


def test_each_loss_of_a_packet_doubles_the_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("random.random", iter([0.1, 0.1, 0.1, 0.3, 0.3]).__next__)
    lossy = Impairment(loss=0.2)
    assert lossy.transmit(100, 10.0) == pytest.approx(10 + 0.2 + 0.4 + 0.8)
    assert lossy.transmit(100, 20.0) <= 20.0
