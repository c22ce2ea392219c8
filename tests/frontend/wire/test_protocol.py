"""The connection's behavior compared with PostgreSQL's, byte by byte.

Goal: the same input gets the same response from Boreal and PostgreSQL, whether it is well formed, malformed or out of
order, during startup or later.

Method: each scenario is sent to both servers. The transcripts must be equal, except for key data and texts that contain
server-specific values. Behavior with no PostgreSQL equivalent (limits, backpressure, draining) is tested directly in
the later sections.
"""

from __future__ import annotations

import socket
import struct
import time
from collections.abc import Iterator
from contextlib import suppress

import pytest
from scramp import ScramClient

from frontend.wire.auth.scram import make_verifier
from frontend.wire.codec import messages
from frontend.wire.codec.limits import WireLimits
from frontend.wire.codec.messages import message
from tests.frontend.wire.serving import (
    RawClient,
    Served,
    admission,
    closing_raw,
    error_fields,
    kinds,
    startup_packet,
    startup_packet_of,
)
from tests.frontend.wire.trivial_session import TrivialSession, live_sessions
from tests.oracle import Oracle

Q = message(b"Q", b"select 1\0")
SYNC = message(b"S", b"")
FLUSH = message(b"H", b"")
PARSE = message(b"P", b"\0select 1\0\0\0")
PARSE_ONE = message(b"P", b"\0select $1::text\0\0\0")
PARSE_NAMED = message(b"P", b"s\0select 1\0\0\0")
BIND = message(b"B", b"\0\0" + bytes(6))
DESCRIBE = message(b"D", b"P\0")
EXECUTE = message(b"E", b"\0\0\0\0\0")


@pytest.fixture(scope="module", params=["uvloop", "asyncio"])
def served(request: pytest.FixtureRequest) -> Iterator[Served]:
    with Served(use_uvloop=request.param == "uvloop") as server:
        yield server


Transcript = list[tuple[str, object]]


def transcript(client: RawClient, end: bool) -> Transcript:
    """Read the response in comparable form, up to ReadyForQuery or, if `end` is set, to the end of the stream."""
    result: Transcript = []
    while (received := client.read()) is not None:
        kind, body = received
        if kind == b"E":
            fields = error_fields(body)
            result.append(("E", tuple(fields.get(code) for code in "SVCMDH")))
        elif kind in (b"K", b"S"):
            pass
        else:
            result.append((kind.decode(), body))
        if kind == b"Z" and not end:
            break
    else:
        result.append(("end", None))
    return result


SCENARIOS = {
    "simple": [Q],
    "empty": [message(b"Q", b"\0")],
    "only_semicolons": [message(b"Q", b" ; ;\0")],
    "query_without_terminator": [message(b"Q", b"select 1")],
    "query_with_more": [message(b"Q", b"select 1\0x\0")],
    "query_of_nothing": [message(b"Q", b"")],
    "query_not_utf8": [message(b"Q", b"select '\xc3(' \0")],
    "query_cut_utf8": [message(b"Q", b"select '\xe2\x82\0")],
    "query_surrogate": [message(b"Q", b"select '\xed\xa0\x80'\0")],
    "two_queries_in_one_packet": [Q, Q],
    "extended": [PARSE, BIND, DESCRIBE, EXECUTE, SYNC],
    "extended_described_statement": [PARSE_NAMED, message(b"D", b"Ss\0"), SYNC],
    "flush_flushes": [PARSE, FLUSH, SYNC],
    "close_what_is_not_there": [message(b"C", b"Snone\0"), message(b"C", b"Pnone\0"), SYNC],
    "skip_until_sync": [message(b"D", b"Pnone\0"), PARSE, BIND, EXECUTE, Q, FLUSH, SYNC, Q],
    "missing_statement": [message(b"B", b"\0none\0" + bytes(6)), SYNC],
    "missing_portal": [message(b"E", b"none\0\0\0\0\0"), SYNC],
    "describe_bad_subtype": [message(b"D", b"X\0"), SYNC],
    "close_bad_subtype": [message(b"C", b"X\0"), SYNC],
    "describe_of_nothing": [message(b"D", b""), SYNC],
    "describe_without_terminator": [message(b"D", b"Pxx"), SYNC],
    "bind_too_short": [PARSE, message(b"B", b"\0\0\0"), SYNC],
    "bind_without_terminator": [PARSE, message(b"B", b"abc"), SYNC],
    "bind_formats_mismatch": [PARSE, message(b"B", b"\0\0" + struct.pack("!HhhH", 2, 0, 0, 0) + b"\0\0"), SYNC],
    "bind_value_too_long": [PARSE_ONE, message(b"B", b"\0\0" + struct.pack("!HHi", 0, 1, 9) + b"ab\0\0"), SYNC],
    "bind_negative_length": [PARSE_ONE, message(b"B", b"\0\0" + struct.pack("!HHi", 0, 1, -2) + b"\0\0"), SYNC],
    "bind_with_more": [PARSE, message(b"B", b"\0\0" + bytes(7)), SYNC],
    "execute_too_short": [PARSE, BIND, message(b"E", b"\0\0"), SYNC],
    "execute_with_more": [PARSE, BIND, message(b"E", b"\0\0\0\0\0\0"), SYNC],
    "execute_negative_count": [PARSE, BIND, message(b"E", b"\0\xff\xff\xff\xff"), SYNC],
    "parse_too_short": [message(b"P", b"\0select 1\0"), SYNC],
    "parse_types_missing": [message(b"P", b"\0select 1\0\0\2\0\0\0\0"), SYNC],
    "parse_not_utf8": [message(b"P", b"\0select \xff\0\0\0"), SYNC],
    "sync_with_body": [message(b"S", b"x")],
    "flush_with_body": [message(b"H", b"x"), SYNC],
    "late_copy_messages": [message(b"d", b"abc"), message(b"c", b""), message(b"f", b"x\0"), Q],
    "copy_messages_while_skipping": [message(b"D", b"Pnone\0"), message(b"d", b"abc"), message(b"c", b""), SYNC],
    "terminate": [message(b"X", b"")],
    "terminate_while_skipping": [message(b"D", b"Pnone\0"), message(b"X", b"")],
    "unknown_type": [message(b"z", b"")],
    "unknown_type_while_skipping": [message(b"D", b"Pnone\0"), message(b"z", b"")],
    "zero_type": [b"\0\0\0\0\4"],
}


@pytest.mark.parametrize("name", SCENARIOS)
@pytest.mark.parametrize("cut", ["whole", "bytes"])
def test_same_as_postgresql(served: Served, oracle: Oracle, name: str, cut: str) -> None:
    data = b"".join(SCENARIOS[name])
    transcripts = []
    for address in (f"{oracle.directory}/.s.PGSQL.5432", ("127.0.0.1", served.port)):
        with closing_raw(RawClient.to(address)) as client:
            client.start()
            if cut == "whole" or isinstance(address, str):
                client.send(data)
            else:
                client.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                with suppress(OSError):  # the server may send FATAL and close before all bytes are sent
                    for byte in data:
                        client.send(bytes((byte,)))
            with suppress(OSError):
                client.send(message(b"X", b""))
            transcripts.append(transcript(client, end=True))
    assert transcripts[1] == transcripts[0]


USER = "user\0postgres\0"


def packet(code: int, body: bytes) -> bytes:
    return struct.pack("!II", len(body) + 8, code) + body


STARTUPS = {
    "normal": startup_packet(user="postgres", database="postgres"),
    "database_defaults_to_user": startup_packet(user="postgres"),
    "protocol_4": packet(4 << 16, b"user\0postgres\0\0"),
    "protocol_0": packet(0, b""),
    "no_user": startup_packet(database="postgres"),
    "empty_user": startup_packet(user=""),
    "no_terminator": packet(196608, b"user\0postgres\0"),
    "no_value": packet(196608, b"user\0postgres\0database\0"),
    "more_after_terminator": packet(196608, b"user\0postgres\0\0x\0"),
    "nothing": packet(196608, b""),
    "too_short": struct.pack("!I", 7) + b"abc",
    "length_zero": bytes(8),
    "too_long": struct.pack("!II", 10_005, 196608) + bytes(9997),
    "not_too_long": struct.pack("!II", 10_004, 196608) + b"user\0postgres\0".ljust(9996, b"\0"),
    "http": b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
    "options": startup_packet(user="postgres", database="postgres", options="-c statement_timeout=5 --work-mem=1MB"),
    "minor_2": startup_packet(196610, user="postgres", database="postgres"),
    "minor_2_options": startup_packet_of(196610, {"user": "postgres", "database": "postgres", "_pq_.a": "1"}),
    "protocol_option": startup_packet_of(
        196608, {"user": "postgres", "database": "postgres", "_pq_.some": "1", "_pq_.b": "2"}
    ),
    "replication_wrong": startup_packet(user="postgres", replication="perhaps"),
    "gss": packet(messages.GSSENC_REQUEST, b"") + startup_packet(user="postgres"),
    "ssl": packet(messages.SSL_REQUEST, b"") + startup_packet(user="postgres"),
    "gss_ssl": packet(messages.GSSENC_REQUEST, b"")
    + packet(messages.SSL_REQUEST, b"")
    + startup_packet(user="postgres"),
    "ssl_twice": packet(messages.SSL_REQUEST, b"") * 2,
    "cancel_unknown": packet(messages.CANCEL_REQUEST, struct.pack("!II", 12345678, 1)),
    "cancel_short": packet(messages.CANCEL_REQUEST, b"\0\0"),
}


@pytest.mark.parametrize("name", STARTUPS)
def test_startup_same_as_postgresql(served: Served, oracle: Oracle, name: str) -> None:
    answers = []
    for address in (f"{oracle.directory}/.s.PGSQL.5432", ("127.0.0.1", served.port)):
        with closing_raw(RawClient.to(address)) as client:
            client.send(STARTUPS[name])
            client.send(message(b"X", b""))
            single = client.read_exactly(1) if name.startswith(("gss", "ssl")) else None
            answers.append((single, transcript(client, end=True)))
    assert answers[1] == answers[0]


@pytest.mark.parametrize(
    "requests", ["ssl", "gss", "gss ssl", "ssl gss", "ssl ssl", "gss gss", "gss ssl gss", "ssl gss ssl"]
)
def test_encryption_requests_same_as_postgresql(served: Served, oracle: Oracle, requests: str) -> None:
    answers: list[tuple[list[bytes | None], object]] = []
    codes = {"ssl": messages.SSL_REQUEST, "gss": messages.GSSENC_REQUEST}
    for address in (f"{oracle.directory}/.s.PGSQL.5432", ("127.0.0.1", served.port)):
        with closing_raw(RawClient.to(address)) as client:
            single = []
            for request in requests.split():
                client.send(packet(codes[request], b""))
                single.append(client.read_exactly(1))
            if single[-1] == b"N":
                client.send(startup_packet(user="postgres"))
                answers.append((single, kinds(client.read_until_ready()).replace("S", "")))
            else:
                client.buffer = b"E" + client.buffer
                answers.append((single, transcript(client, end=True)))
    assert answers[1] == answers[0]


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ("rubbish", "invalid command-line argument for server process: rubbish"),
        ("-c statement_timeout", "-c statement_timeout requires a value"),
        ("--x", "--x requires a value"),
    ],
)
def test_invalid_startup_options_are_rejected(served: Served, options: str, text: str) -> None:
    with closing_raw(RawClient.to(("127.0.0.1", served.port))) as client:
        received = client.start(options=options)
        fields = error_fields(received[-1][1])
        assert (fields["S"], fields["C"], fields["M"]) == ("FATAL", "42601", text)


def test_protocol_2_is_rejected(served: Served) -> None:
    with closing_raw(RawClient.to(("127.0.0.1", served.port))) as client:
        received = client.start(2 << 16)
        assert error_fields(received[0][1])["M"] == "unsupported frontend protocol 2.0: server supports 3.0 to 3.0"


def test_ready_for_query_and_key(served: Served) -> None:
    with closing_raw(RawClient.to(("127.0.0.1", served.port))) as client:
        received = client.start(application_name="x")
        assert kinds(received) == "R" + "S" * 13 + "KZ"
        process_id, _ = struct.unpack("!II", dict(received)[b"K"])
        assert process_id > 0


# --- the session contract -----------------------------------------------------------------------------------------


def test_suspended_messages_keep_their_order(served: Served) -> None:
    with closing_raw(served.raw()) as client:
        client.send(
            message(b"Q", b"later 5; begin\0"), Q, message(b"Q", b"later fail\0"), Q, message(b"Q", b"rollback\0")
        )
        received = client.read_until_ready(5)
        assert kinds(received) == "TDCCZ" + "TDCZ" + "EZ" + "TDCZ" + "CZ"
        assert [body for kind, body in received if kind == b"Z"] == [b"T", b"T", b"E", b"E", b"I"]


def test_resume_before_the_method_returns(served: Served) -> None:
    with closing_raw(served.raw()) as client:
        assert kinds(client.query("now")) == "TDCZ"
        assert kinds(client.query("select 1")) == "TDCZ"


def test_copy_modes(served: Served) -> None:
    begin = message(b"Q", b"copy in; select 1\0")
    data, done = message(b"d", b"abc"), message(b"c", b"")
    with closing_raw(served.raw()) as client:
        client.send(begin, data, FLUSH, SYNC, data, done)
        received = client.read_until_ready()
        assert kinds(received) == "GCTDCZ"
        assert received[1][1] == b"COPY 6\0"
        client.send(begin, data, message(b"f", b"because\0"), data, done)
        received = client.read_until_ready()
        assert kinds(received) == "GEZ"
        assert error_fields(received[1][1])["M"] == "COPY from stdin failed: because"
        client.send(begin, message(b"d", b"bad"), data, done, Q)
        assert kinds(client.read_until_ready(2)) == "GEZTDCZ"
        client.send(begin, Q)
        received = client.read_until_ready()
        assert kinds(received) == "GEZ"
        assert error_fields(received[1][1])["M"] == "unexpected message type 0x51 during COPY from stdin"
        # Extended protocol: after an error, messages are discarded until Sync.
        parse = message(b"P", b"\0copy in\0\0\0")
        client.send(parse, BIND, EXECUTE, SYNC, data, message(b"d", b"bad"), data, done, SYNC)
        assert kinds(client.read_until_ready()) == "12GEZ"
        client.send(parse, BIND, EXECUTE, SYNC, data, done, SYNC)
        assert kinds(client.read_until_ready()) == "12GCZ"


def test_cancel_while_waiting_for_copy_data(served: Served) -> None:
    with closing_raw(RawClient.to(("127.0.0.1", served.port))) as client:
        key = dict(client.start())[b"K"]
        client.send(message(b"Q", b"copy in\0"))
        assert client.read() is not None
        for wrong in (key[:7] + bytes((key[7] ^ 1,)), b"\x40" + key[1:]):
            with closing_raw(RawClient.to(("127.0.0.1", served.port))) as other:
                other.send(packet(messages.CANCEL_REQUEST, wrong))
                assert other.at_end()
        with closing_raw(RawClient.to(("127.0.0.1", served.port))) as other:
            other.send(packet(messages.CANCEL_REQUEST, key))
            assert other.at_end()
        received = client.read_until_ready()
        assert kinds(received) == "EZ"
        assert error_fields(received[0][1])["C"] == "57014"


def test_query_follows_malformed_function_call(served: Served) -> None:
    with closing_raw(served.raw()) as client:
        client.send(*[message(b"F", bytes(size)) for size in (0, 6, 9, 11)], Q)
        received = client.read_until_ready(5)
        assert kinds(received) == "EZ" * 4 + "TDCZ"
        assert {error_fields(body)["C"] for _, body in received[:8:2]} == {"08P01"}


def test_lengths(served: Served) -> None:
    for head, text in (
        (b"Q\0\0\0\3", "invalid message length"),
        (b"Q\0\0\0\0", "invalid message length"),
        (b"Q\xff\xff\xff\xff", "invalid message length"),
        (b"S\0\1\0\0", "invalid message length"),
        (b"Q\x10\0\0\0", "message of 268435456 bytes is longer than the limit of 67108864 bytes"),
    ):
        with closing_raw(served.raw()) as client:
            client.send(Q, head)
            received = client.read_until_ready(2)
            assert kinds(received) == "TDCZE"
            fields = error_fields(received[-1][1])
            assert (fields["S"], fields["C"], fields["M"]) == ("FATAL", "08P01", text)


# --- bounds -------------------------------------------------------------------------------------------------------


def wait_for(condition: object) -> None:
    deadline = time.monotonic() + 60
    while not condition():  # type: ignore[operator]
        assert time.monotonic() < deadline
        time.sleep(0.005)


def test_client_that_does_not_read_pauses_its_session() -> None:
    with Served() as served, closing_raw(served.raw()) as client, closing_raw(served.raw()) as other:
        client.send(message(b"Q", b"big 20000\0"))
        wait_for(lambda: any(session.rows_left and "pause" in session.log for session in live_sessions))
        (session,) = (session for session in live_sessions if session.rows_left)
        left = session.rows_left
        assert left > 5000
        assert kinds(other.query("select 1")) == "TDCZ"
        assert session.rows_left == left
        received = client.read_until_ready()
        assert kinds(received) == "T" + "D" * 20000 + "CZ"


def test_pipelined_input_buffer_is_bounded() -> None:
    limits = WireLimits(pipeline_bytes_max=10_000)
    with Served(limits=limits) as served, closing_raw(served.raw()) as client:
        client.socket.settimeout(0.3)
        client.send(message(b"Q", b"later 1000\0"))
        with pytest.raises(TimeoutError):
            client.send(Q * 5_000_000)
        (connection,) = served.listener.connections
        assert connection._buffered < 1_000_000
        client.close()


def test_unread_pipelined_replies_apply_backpressure() -> None:
    with Served() as served, closing_raw(served.raw()) as client, closing_raw(served.raw()) as other:
        client.socket.settimeout(0.3)
        with pytest.raises(TimeoutError):
            client.send(message(b"Q", b"big 1\0") * 4_000_000)
        assert kinds(other.query("select 1")) == "TDCZ"
        client.close()


def test_unauthenticated_connections_are_bounded_in_number_and_time() -> None:
    limits = WireLimits(authenticating_count_max=3, authentication_seconds_max=0.4)
    with Served(limits=limits, admission=admission("host all all all scram-sha-256")) as served:
        silent = [RawClient.to(("127.0.0.1", served.port)) for _ in range(3)]
        wait_for(lambda: len(served.listener.pending_connections) == 3)
        silent[0].send(startup_packet(user="postgres"))
        assert kinds([silent[0].read() or (b"", b"")]) == "R"
        with closing_raw(RawClient.to(("127.0.0.1", served.port))):
            assert silent[1].at_end()  # the connection that has been silent longest is closed
            received = silent[0].read()
            assert received is not None
            assert error_fields(received[1])["M"] == "canceling authentication due to timeout"
            assert silent[2].at_end()
            wait_for(lambda: not served.listener.pending_connections)
        for client in silent:
            client.close()


def test_partial_messages_share_one_memory_limit() -> None:
    with Served(limits=WireLimits(incomplete_bytes_max=12 << 20)) as served:
        begun = message(b"Q", b"select 1" + b" " * (6 << 20) + b"\0")
        clients = [served.raw() for _ in range(3)]
        clients[0].send(begun[: 3 << 20])
        wait_for(lambda: served.listener._incomplete.bytes > 2 << 20)
        clients[1].send(begun[: 5 << 20])
        wait_for(lambda: served.listener._incomplete.bytes > 7 << 20)
        assert kinds(clients[2].query("select 1" + " " * (6 << 20))) == "TDCZ"
        kind, body = clients[0].read() or (b"", b"")
        assert (kind, error_fields(body)["C"]) == (b"E", "53200")
        clients[1].send(begun[5 << 20 :])
        assert kinds(clients[1].read_until_ready()) == "TDCZ"
        wait_for(lambda: served.listener._incomplete.bytes == 0)
        for client in clients:
            client.close()


def test_connection_slots_are_reserved_for_superusers() -> None:
    limits = WireLimits(connection_count_max=3, superuser_reserved_count=1)
    with Served(limits=limits, admission=admission(superusers=["chief"])) as served:
        clients = [served.raw(user="anna") for _ in range(2)]

        def refusal(user: str) -> tuple[str, str, str]:
            with closing_raw(RawClient.to(("127.0.0.1", served.port))) as client:
                (kind, body), *rest = client.start(user=user)
                fields = error_fields(body)
                assert (kind, rest) == (b"E", [])
                return fields["S"], fields["C"], fields["M"]

        kept = "remaining connection slots are reserved for roles with the SUPERUSER attribute"
        assert refusal("anna") == ("FATAL", "53300", kept)
        clients.append(served.raw(user="chief"))
        assert kinds(clients[-1].query("select 1")) == "TDCZ"
        for user in ("anna", "chief"):
            assert refusal(user) == ("FATAL", "53300", "sorry, too many clients already")
        clients.pop().close()
        wait_for(lambda: len(served.listener.connections) == 2)
        clients.append(served.raw(user="chief"))
        for client in clients:
            client.close()


def test_invalid_sasl_messages_are_rejected() -> None:
    with Served(admission=admission("host all all all scram-sha-256")) as served:
        for bad, state in (
            (Q, "08P01"),
            (message(b"p", b"SCRAM-SHA-1\0" + struct.pack("!i", -1)), "08P01"),
            (message(b"p", b"SCRAM-SHA-256\0" + struct.pack("!i", 9) + b"n,,n=,r="), "08P01"),
            (message(b"p", b"SCRAM-SHA-256\0" + struct.pack("!i", 6) + b"n,,n=,"), "08P01"),
            (message(b"p", b"SCRAM-SHA-256\0" + struct.pack("!i", 8) + b"n,,n=,r="), "08P01"),
            (message(b"p", b"SCRAM-SHA-256\0" + struct.pack("!i", 14) + b"n,a=joe,n=,r=x"), "0A000"),
            (message(b"p", b"SCRAM-SHA-256\0" + struct.pack("!i", 8) + b"p=x,,n=,"), "08P01"),
            (b"p\x7f\xff\xff\xff", "08P01"),
        ):
            with closing_raw(RawClient.to(("127.0.0.1", served.port))) as client:
                client.send(startup_packet(user="postgres"))
                assert client.read() == (b"R", struct.pack("!i", 10) + b"SCRAM-SHA-256\0\0")
                client.send(bad)
                received = client.read()
                assert received is not None
                assert error_fields(received[1])["C"] == state
                assert client.at_end()


def test_a_password_that_changes_during_the_exchange_is_refused() -> None:
    verifiers, scram = {"postgres": str(make_verifier("old"))}, ScramClient(["SCRAM-SHA-256"], "postgres", "old")
    with (
        Served(admission=admission("host all all all scram-sha-256", verifiers.get)) as served,
        closing_raw(RawClient.to(("127.0.0.1", served.port))) as client,
    ):
        replies, first = (body for _, body in iter(client.read, None)), scram.get_client_first().encode()
        client.send(startup_packet(user="postgres"))
        next(replies)
        client.send(message(b"p", b"SCRAM-SHA-256\0" + struct.pack("!i", len(first)) + first))
        scram.set_server_first(next(replies)[4:].decode())
        verifiers["postgres"] = str(make_verifier("new"))
        client.send(message(b"p", scram.get_client_final().encode()))
        next(replies)
        assert error_fields(next(replies))["C"] == "28P01"


def test_drain() -> None:
    with Served() as served:
        idle, busy, open_transaction = served.raw(), served.raw(), served.raw()
        open_transaction.query("begin")
        busy.send(message(b"Q", b"later 300\0"))
        time.sleep(0.05)
        interrupted = served.run(served.listener.drain(0.8))
        assert interrupted == 1
        assert kinds(idle.read_until_ready()) == "E"
        assert kinds(busy.read_until_ready(2)) == "TDCZE"
        received = open_transaction.read_until_ready()
        assert error_fields(received[0][1])["C"] == "57P01"
        with pytest.raises(OSError):
            RawClient.to(("127.0.0.1", served.port)).start()
        for client in (idle, busy, open_transaction):
            client.close()


def test_a_transaction_may_end_during_drain() -> None:
    with Served() as served, closing_raw(served.raw()) as client:
        client.query("begin")
        (connection,) = served.listener.connections
        served.call(connection.drain)
        assert kinds(client.query("select 1")) == "TDCZ"
        client.send(message(b"Q", b"commit\0"))
        assert kinds(client.read_until_ready(2)) == "CZE"


def test_a_notification_is_sent_after_an_attempt_to_move_the_session(monkeypatch: pytest.MonkeyPatch) -> None:
    with Served() as served, closing_raw(served.raw()) as client:
        (connection,) = served.listener.connections
        notification = message(b"A", b"\0\0\0\1news\0\0")
        monkeypatch.setattr(type(connection.session), "report", lambda _: connection.send(notification))

        def notify_during_attempt() -> None:
            connection.drain(lambda _: None)
            connection.report()

        served.call(notify_during_attempt)
        assert client.socket.recv(100) == notification


def test_messages_sent_before_half_close_are_processed(served: Served) -> None:
    with closing_raw(served.raw()) as client:
        before = {session: len(session.log) for session in live_sessions}
        client.send(message(b"Q", b"later 50\0"), SYNC, SYNC)
        client.socket.shutdown(socket.SHUT_WR)
        assert kinds(client.read_until_ready(3)) == "TDCZZZ"
        assert client.at_end()
        assert any(len(session.log) - count == 2 for session, count in before.items())


def test_idle_and_batches(served: Served) -> None:
    seen: list[tuple[bool, int]] = []

    class Watching(TrivialSession):
        def query(self, sql: str) -> None:
            connection = self.connection
            seen.append((connection.idle, connection.batches))
            connection.loop.call_later(0.05, lambda: seen.append((connection.idle, connection.batches)))
            super().query(sql)

    with Served(factory=Watching) as own, closing_raw(own.raw()) as client:
        client.query("select 1")
        time.sleep(0.2)
        assert seen[0][0] is False
        assert seen[1] == (True, seen[0][1])
