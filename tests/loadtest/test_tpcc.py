"""Goal: the TPC-C transactions behave as the specification requires.

Method: four clients run all five transaction types against a node with small tables, and the specification's
consistency conditions must then hold. Each condition is also violated on purpose, to show that its check detects it.
Performance is measured separately, by `python -m loadtest.tpcc`.
"""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from loadtest.tpcc import transactions
from loadtest.tpcc.conditions import VIOLATIONS, violated
from loadtest.tpcc.tables import load
from loadtest.tpcc.values import Scale, TpccRandom
from tests.loadtest.test_side_by_side import run
from tests.server import Server

pytestmark = pytest.mark.xdist_group("tpcc")  # so that the tables are loaded only once

SCALE = Scale(warehouses=2, districts=2, customers=20, items=50)
DEALT = (
    *(transactions.new_order,) * 10,
    *(transactions.payment,) * 10,
    transactions.order_status,
    transactions.delivery,
    transactions.stock_level,
)
CLIENTS = 4

WRONG = {
    "1:": "UPDATE district SET d_ytd = d_ytd + 1 WHERE d_id = 2 AND d_w_id = 1",
    "2:": "UPDATE district SET d_next_o_id = d_next_o_id + 1 WHERE d_id = 1 AND d_w_id = 2",
    "3:": "DELETE FROM new_order WHERE no_o_id = 18",
    "4:": "DELETE FROM order_line WHERE ol_o_id = 3 AND ol_number = 1",
    "5:": "UPDATE orders SET o_carrier_id = NULL WHERE o_id = 2",
    "6:": "UPDATE orders SET o_ol_cnt = o_ol_cnt + CASE o_id WHEN 1 THEN 1 ELSE -1 END WHERE o_id < 3",
    "7:": "UPDATE order_line SET ol_delivery_d = NULL WHERE ol_o_id = 4 AND ol_number = 2",
    "8:": "UPDATE warehouse SET w_ytd = w_ytd - 1 WHERE w_id = 2",
    "9:": "UPDATE history SET h_amount = h_amount + 1 WHERE h_c_id = 5",
    "10:": "UPDATE customer SET c_balance = c_balance + 1 WHERE c_id = 6",
    "12:": "UPDATE customer SET c_ytd_payment = c_ytd_payment + 1 WHERE c_id = 7",
}


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    with Server() as started, started.connect() as connection:
        load(connection, SCALE)
        yield started


@pytest.mark.long
@pytest.mark.parametrize("condition", VIOLATIONS, ids=lambda condition: condition.partition(":")[0])
def test_each_condition_detects_its_violation(server: Server, condition: str) -> None:
    number = condition.partition(" ")[0]
    with server.connect(autocommit=False) as connection:
        connection.execute(WRONG[number].encode())
        assert condition in [found.partition(" (not for")[0] for found in violated(connection)]
        connection.rollback()


@pytest.mark.long
def test_transactions_preserve_consistency_conditions(server: Server) -> None:
    with server.connect() as connection:
        assert violated(connection) == []
        before = _counts(connection)
    with ThreadPoolExecutor(CLIENTS) as clients:
        committed = sum(clients.map(lambda number: _client(server, number), range(CLIENTS)), [])
    with server.connect() as connection:
        assert violated(connection) == []
        orders, payments, new_orders = (after - count for count, after in zip(before, _counts(connection), strict=True))
    assert orders == committed.count(transactions.new_order)
    assert payments == committed.count(transactions.payment)
    assert new_orders == orders - SCALE.districts * committed.count(transactions.delivery)


def _counts(connection: psycopg.Connection[tuple[object, ...]]) -> tuple[int, ...]:
    row = connection.execute(
        "SELECT (SELECT count(*) FROM orders), (SELECT count(*) FROM history), (SELECT count(*) FROM new_order)"
    ).fetchone()
    assert row is not None
    return tuple(int(str(count)) for count in row)


def _client(server: Server, number: int) -> list[transactions.Kind]:
    """Run two shuffled decks of transactions and return the types of those that committed."""
    chance = TpccRandom(number)
    committed = []
    with server.connect(autocommit=False) as connection:
        for kind in chance.sample(DEALT * 2, 2 * len(DEALT)):
            work = kind(chance, SCALE, number % SCALE.warehouses + 1)
            with connection.transaction() as block:
                work(connection)
            if block.status is not block.Status.ROLLED_BACK_EXPLICITLY:
                committed.append(kind)
    return committed


@pytest.mark.release
def test_side_by_side() -> None:
    """Run the Locust users on both servers. The command fails if a transaction or a condition does."""
    assert run("loadtest.tpcc", "--quick").count("all consistency conditions hold") == 2
