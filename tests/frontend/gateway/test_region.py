"""The nodes of a region agree on who is alive and on the coordinator, and no request waits for a lost node forever.

Method: `Region` objects exchange their messages through queues, with a clock that the test advances.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial

import msgspec

from frontend.gateway.region import SILENT_SECONDS, Region
from journal.raft.transport import Hello


class Network:
    """Nodes that start one second apart. Messages from and to the nodes in `silent` are delayed, as by TCP."""

    def __init__(self, *names: str) -> None:
        self.now = 0.0
        self.silent: set[str] = set()
        self.without_quorum: set[str] = set()
        self.nodes: dict[str, Region] = {}
        self._sent: deque[tuple[str, str, bytes]] = deque()
        for name in names:
            self.start(name)

    def start(self, name: str) -> None:
        self.now += 1
        node = Region(name, partial(self._post, name), lambda: self.now, lambda: int(self.now * 1e6))
        self.nodes[name] = node
        for other in self.nodes.keys() - {name}:
            self.nodes[other].on_connection(name, True)
            node.on_connection(other, True)
        self.deliver()

    def _post(self, sender: str, receiver: str, data: bytes) -> None:
        self._sent.append((sender, receiver, data))

    def deliver(self) -> None:
        delayed: deque[tuple[str, str, bytes]] = deque()
        while self._sent:
            sender, receiver, data = message = self._sent.popleft()
            if self.silent & {sender, receiver}:
                delayed.append(message)
            else:
                self.nodes[receiver].on_message(sender, data)
        self._sent = delayed

    def run(self, seconds: float) -> None:
        for _ in range(int(seconds)):
            self.now += 1
            for name, node in self.nodes.items():
                node.maintain(has_quorum=name not in self.without_quorum)
            self.deliver()

    def coordinators(self) -> str:
        return "".join(node.coordinator.name if node.coordinator else name for name, node in self.nodes.items())


def test_the_oldest_node_coordinates_and_does_not_take_the_role_back() -> None:
    network = Network("c", "b", "a")
    assert network.coordinators() == "ccc"
    network.start("c")
    assert network.coordinators() == "bbb"


def test_a_node_without_a_quorum_gives_up_the_role() -> None:
    network = Network("a", "b")
    network.without_quorum = {"a"}
    network.run(SILENT_SECONDS - 2)
    assert network.coordinators() == "aa"
    network.run(3)
    assert network.coordinators() == "bb"
    network.without_quorum = set()
    network.run(2)
    assert network.coordinators() == "bb"


def test_a_silent_node_is_left_out_and_comes_back_on_a_new_link() -> None:
    network = Network("a", "b", "c")
    for name, node in network.nodes.items():
        node.serve("repeat", int, lambda link, count, reply, name=name: reply(name * count))
    asker, found = network.nodes["a"], list[dict[str, str]]()
    old_link = asker.links["c"]
    network.silent = {"c"}
    asker.ask_all("repeat", 2, str, found.append)
    network.run(SILENT_SECONDS)
    assert not found
    network.run(1)
    assert found == [{"b": "bb"}]
    assert old_link.is_lost
    network.silent = set()
    network.run(2)
    asker.ask_all("repeat", 1, str, found.append)
    network.deliver()
    assert found[1:] == [{"b": "b", "c": "c"}]


def test_the_reply_to_a_request_of_a_lost_link_is_not_taken_for_another() -> None:
    network = Network("a", "b")
    asker, server = network.nodes["a"], network.nodes["b"]
    held: list[Callable[[], None]] = []
    server.serve("echo", str, lambda link, text, reply: held.append(partial(reply, text)))
    found: list[str | None] = []
    network.now += SILENT_SECONDS + 1
    server.maintain(has_quorum=True)  # ends the link, which the asker does not know yet
    asker.on_message("b", msgspec.msgpack.encode(("heartbeat", 0, 1)))
    asker.maintain(has_quorum=True)
    asker.links["b"].request("echo", "old", str, found.append)
    network.deliver()
    asker.links["b"].request("echo", "new", str, found.append)
    network.deliver()
    assert len(held) == 2
    for answer in held:
        answer()
    network.deliver()
    assert found == [None, "new"]


def test_a_request_that_a_node_does_not_understand_is_answered() -> None:
    network = Network("a", "b")
    network.nodes["b"].serve("number", int, lambda link, number, reply: reply(number))
    found: list[int | None] = []
    for kind, body in (("of a later version", 1), ("number", "text"), ("number", 3)):
        network.nodes["a"].links["b"].request(kind, body, int, found.append)
    network.nodes["b"].on_message("a", b"\xc1")
    network.deliver()
    assert found == [None, None, 3]


def test_an_older_version_reads_the_hello_and_announces_no_gateway() -> None:
    older = msgspec.defstruct("Older", Hello.__struct_fields__[:-1], array_like=True)
    sent = msgspec.msgpack.encode(Hello(4, "cluster", "n1", region="north", has_gateway=True))
    returned = msgspec.msgpack.encode(msgspec.msgpack.decode(sent, type=older))
    assert msgspec.msgpack.decode(returned, type=Hello) == Hello(4, "cluster", "n1", region="north", has_gateway=False)
