"""Tests of network fault injection.

Goal: a delay applies in both directions, a cut link first stalls silently and later fails its connections, an
impaired one is slow but changes no data, and the faults file may change at any time.

Method: connect through `FaultyNetwork` to a real loopback echo server, with and without faults in the file.
"""

from __future__ import annotations

import asyncio
import socket
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from deploy.server.sandbox import faults as module
from deploy.server.sandbox.faults import (
    Delay,
    Faults,
    FaultSettings,
    FaultyNetwork,
    SkewedClock,
    delay_between,
    read_faults,
    write_delays,
    write_faults,
)
from deploy.server.sandbox.link_faults import LinkFault
from journal.configuration import Peer
from journal.runtime.host import SystemNetwork
from tests.stopwatch import stopwatch

Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]


@asynccontextmanager
async def echo(file: Path) -> AsyncIterator[tuple[Callable[[], Awaitable[Streams]], Faults]]:
    """Start an echo server as peer "b". Yield (a function that connects to it, the `Faults` in use)."""

    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while (data := await reader.read(1000)) and data != b"bye":
            writer.write(data)
        writer.close()

    server = await SystemNetwork().listen(handle, "127.0.0.1", 0, None)
    port = server.sockets[0].getsockname()[1]
    faults = Faults(file, [Peer("b", "127.0.0.1", port)])
    network = FaultyNetwork(SystemNetwork(), faults)
    watching = asyncio.create_task(faults.run())
    opened: list[asyncio.StreamWriter] = []

    async def connect() -> Streams:
        reader, writer = await network.connect("127.0.0.1", port, None)
        opened.append(writer)
        return reader, writer

    try:
        yield connect, faults
    finally:
        watching.cancel()
        for writer in opened:
            writer.close()
        server.close()


async def round_trip_ms(streams: Streams, data: bytes = b"ping") -> float:
    reader, writer = streams
    began = time.perf_counter()
    writer.write(data)
    assert await asyncio.wait_for(reader.readexactly(len(data)), 5) == data
    return (time.perf_counter() - began) * 1000


async def assert_round_trip(streams: Streams, least_ms: float, most_ms: float) -> None:
    """Check the time of a round trip. Waits for a CPU do not count toward the upper bound."""
    elapsed = stopwatch()
    assert await round_trip_ms(streams) >= least_ms
    assert elapsed() * 1000 < most_ms


def run(test: Awaitable[None]) -> None:
    async def bounded() -> None:
        await asyncio.wait_for(test, 30)

    asyncio.run(bounded())


def test_delays_begin_and_end_while_a_connection_lives(tmp_path: Path) -> None:
    async def test() -> None:
        file = tmp_path / "faults.json"
        async with echo(file) as (connect, _):
            streams = await connect()
            await assert_round_trip(streams, 0, 40)
            write_faults(file, FaultSettings(delays_ms={"b": 25.0, "c": 5000.0}))
            await asyncio.sleep(3 * module.POLL_SECONDS)
            await assert_round_trip(streams, 50, 250)
            began = time.perf_counter()
            another = await connect()
            assert time.perf_counter() - began >= 0.1  # TCP and TLS: two round trips
            await assert_round_trip(another, 50, 250)
            file.unlink()
            await asyncio.sleep(3 * module.POLL_SECONDS)
            await assert_round_trip(streams, 0, 40)

    run(test())


def test_each_direction_has_its_own_delay_and_jitter(tmp_path: Path) -> None:
    write_delays(file := tmp_path / "faults.json", {"b": delay_between({(0, 1): Delay(30_000, 50_000, 2000)}, 1, 0)})
    faults = Faults(file, [])
    for is_return, least in ((False, 0.05), (True, 0.03)):
        drawn = [faults.delay_seconds("b", is_return=is_return) for _ in range(200)]
        assert least <= min(drawn) < least + 0.001 < max(drawn) <= least + 0.002


def test_a_member_of_a_fleet_has_the_faults_of_its_host(tmp_path: Path) -> None:
    write_faults(file := tmp_path / "faults.json", FaultSettings(added_ports={"host": 7400}))
    assert Faults(file, [Peer("node-2", "127.0.0.1", 7400)]).peer_at("127.0.0.1", 7400) == "host"


def test_close_follows_the_data_in_flight(tmp_path: Path) -> None:
    async def test() -> None:
        received = asyncio.Queue[bytes]()

        async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            received.put_nowait(await reader.read())
            writer.close()

        server = await SystemNetwork().listen(handle, "127.0.0.1", 0, None)
        port = server.sockets[0].getsockname()[1]
        write_faults(file := tmp_path / "faults.json", FaultSettings(delays_ms={"b": 10}, added_ports={"b": port}))
        reader, writer = await FaultyNetwork(SystemNetwork(), Faults(file, [])).connect("127.0.0.1", port, None)
        writer.write(b"COMMIT")
        writer.close()
        assert (await reader.read(), await received.get()) == (b"", b"COMMIT")
        server.close()

    run(test())


def test_order_is_kept_when_the_delay_shrinks(tmp_path: Path) -> None:
    async def test() -> None:
        file = tmp_path / "faults.json"
        write_faults(file, FaultSettings(delays_ms={"b": 200.0}))
        async with echo(file) as (connect, _):
            reader, writer = await connect()
            writer.write(b"first ")
            write_faults(file, FaultSettings())
            await asyncio.sleep(2 * module.POLL_SECONDS)
            writer.write(b"second")
            assert writer.transport.get_write_buffer_size() == len(b"first second")
            assert await reader.readexactly(12) == b"first second"
            assert writer.transport.get_write_buffer_size() == 0

    run(test())


def test_a_short_cut_loses_nothing(tmp_path: Path) -> None:
    async def test() -> None:
        file = tmp_path / "faults.json"
        async with echo(file) as (connect, _):
            streams = await connect()
            await round_trip_ms(streams)
            write_faults(file, FaultSettings(cut=("b",)))
            await asyncio.sleep(3 * module.POLL_SECONDS)
            streams[1].write(b"held ")
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(streams[0].read(1), 0.3)
            assert not streams[1].is_closing()
            write_faults(file, FaultSettings())
            assert await asyncio.wait_for(streams[0].readexactly(5), 5) == b"held "

    run(test())


def test_a_long_cut_ends_connections(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "CUT_SECONDS_MAX", 0.3)

    async def test() -> None:
        file = tmp_path / "faults.json"
        async with echo(file) as (connect, _):
            reader, writer = await connect()
            write_faults(file, FaultSettings(cut=("b",)))
            with pytest.raises(TimeoutError, match="cut"):
                await asyncio.wait_for(reader.read(1), 5)
            assert writer.is_closing()
            with pytest.raises(TimeoutError, match="cut"):
                await connect()
            write_faults(file, FaultSettings())
            await asyncio.sleep(3 * module.POLL_SECONDS)
            await round_trip_ms(await connect())

    run(test())


@pytest.mark.parametrize(
    ("fault", "least_ms"),
    [
        (LinkFault(outward=("b",), delays_ms=(60,)), 60),
        (LinkFault(inward=("b",), bytes_per_second=20_000), 100),  # 2560 bytes, less the burst
        (LinkFault(outward=("b",), loss=0.5), 200),
    ],
)
def test_an_impaired_link_is_slow_and_keeps_the_data(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fault: LinkFault, least_ms: int
) -> None:
    draws = iter([0.4])  # Only the first packet can be lost.
    monkeypatch.setattr("random.random", lambda: next(draws, 0.9))

    async def test() -> None:
        write_faults(file := tmp_path / "faults.json", FaultSettings(link_faults=(fault,)))
        async with echo(file) as (connect, _):
            assert await round_trip_ms(await connect(), bytes(range(256)) * 10) >= least_ms

    run(test())


def test_low_bandwidth_holds_up_the_writer_until_it_ends(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "WINDOW_BYTES", 10_000)

    async def test() -> None:
        narrow = LinkFault(outward=("b",), bytes_per_second=8000)
        write_faults(file := tmp_path / "faults.json", FaultSettings(link_faults=(narrow,)))
        async with echo(file) as (connect, _):
            reader, writer = await connect()
            writer.write(data := bytes(range(256)) * 2000)  # At this bandwidth, it takes longer than `run` allows.
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(writer.drain(), 0.1)
            file.unlink()
            await writer.drain()
            assert await reader.readexactly(len(data)) == data

    run(test())


def test_flapping_and_growing_delay_follow_the_clock(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    flapping = LinkFault(outward=("b",), began_at=100, flap_seconds=2)
    growing = LinkFault(inward=("c",), began_at=100, delays_ms=(250, 500))
    settings = FaultSettings(delays_ms={"c": 125}, link_faults=(flapping, growing))
    write_faults(file := tmp_path / "faults.json", settings)
    faults = Faults(file, [])
    for now, is_cut, delay_seconds in (
        (101, True, 0.375),
        (103, False, 0.375),
        (105, True, 0.625),
        (903, False, 0.625),
    ):
        monkeypatch.setattr(time, "time", lambda now=now: now)
        faults.refresh()
        assert (faults.is_cut("b"), faults.delay_seconds("c", is_return=True)) == (is_cut, delay_seconds)
        assert (faults.is_cut("c"), faults.delay_seconds("c")) == (False, 0.125)


def test_a_frozen_process_keeps_its_sockets_and_answers_later(tmp_path: Path) -> None:
    def ask(address: tuple[str, int], faults: Faults) -> bytes:
        write_faults(tmp_path / "faults.json", FaultSettings(is_frozen=True))
        while not faults.settings.is_frozen:
            time.sleep(0.01)
        with socket.create_connection(address, timeout=0.2) as client:
            try:
                client.sendall(b"ping")
                with pytest.raises(TimeoutError):
                    client.recv(4)
            finally:
                (tmp_path / "faults.json").unlink()
            client.settimeout(None)
            return client.recv(4)

    async def test() -> None:
        async with echo(tmp_path / "faults.json") as (connect, faults):
            _, writer = await connect()
            assert await asyncio.to_thread(ask, writer.get_extra_info("peername"), faults) == b"ping"

    run(test())


def test_close_by_the_peer_is_detected(tmp_path: Path) -> None:
    async def test() -> None:
        async with echo(tmp_path / "faults.json") as (connect, _):
            reader, writer = await connect()
            assert writer.can_write_eof() is False
            assert writer.get_extra_info("peername")[0] == "127.0.0.1"
            writer.write(b"x")
            await writer.drain()
            assert await reader.readexactly(1) == b"x"
            writer.write(b"bye")
            assert await asyncio.wait_for(reader.read(), 5) == b""
            writer.close()
            writer.write(b"never delivered")
            assert writer.transport.get_write_buffer_size() == 0
            assert writer.is_closing()

    run(test())


def test_invalid_faults_file_changes_nothing(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    file = tmp_path / "faults.json"
    assert read_faults(file) == FaultSettings()
    write_faults(file, FaultSettings(skew_us=250_000, cut=("b",)))
    faults = Faults(file, [])
    clock = SkewedClock(faults)
    assert abs(clock.wall_us() - time.time_ns() // 1000 - 250_000) < 100_000
    assert abs(clock.monotonic() - time.monotonic()) < 1
    file.write_text('{"skew_us": 1, "cutt": []}')
    faults.refresh()
    assert "cutt" in caplog.text
    assert faults.settings.skew_us == 250_000
    assert faults.is_cut("b")
    write_faults(file, FaultSettings(skew_us=-1))
    faults.refresh()
    assert faults.settings == FaultSettings(skew_us=-1)
