"""The five TPC-C transactions (clauses 2.4 to 2.8), sent one statement at a time as a psycopg application would.

Each function generates random input and returns a callable that runs the transaction. After a conflict, the callable
can be retried with the same input.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime
from decimal import Decimal

import psycopg

from loadtest.tpcc.values import Scale, TpccRandom, last_name

Connection = psycopg.Connection[tuple[object, ...]]
Work = Callable[[Connection], None]
Kind = Callable[[TpccRandom, Scale, int], Work]

UNUSED_ITEM = 0
"""An item ID that does not exist. One percent of New-Order transactions request it and roll back."""


def _one(connection: Connection, statement: str, values: tuple[object, ...]) -> tuple[object, ...]:
    row = connection.execute(statement.encode(), values).fetchone()
    if row is None:
        raise LookupError(f"no row: {statement} {values}")
    return row


def _other_warehouse(chance: TpccRandom, scale: Scale, home: int, probability: float) -> int:
    if scale.warehouses == 1 or chance.random() >= probability:
        return home
    other = chance.randint(1, scale.warehouses - 1)
    return other if other < home else other + 1


def new_order(chance: TpccRandom, scale: Scale, warehouse: int) -> Work:
    """Build a New-Order transaction, which orders five to fifteen items and reduces their stock."""
    district, customer = chance.randint(1, scale.districts), chance.nonuniform(1023, 1, scale.customers)
    count = chance.randint(5, 15)
    # Sort the lines so that orders with common items lock them in the same order and do not deadlock.
    lines = sorted(
        (
            _other_warehouse(chance, scale, warehouse, 0.01),
            chance.nonuniform(8191, 1, scale.items),
            chance.randint(1, 10),
        )
        for _ in range(count)
    )
    if chance.random() < 0.01:
        lines[-1] = (warehouse, UNUSED_ITEM, 1)
    is_local = all(supplier == warehouse for supplier, _, _ in lines)

    def work(connection: Connection) -> None:
        discount, _, _, warehouse_tax = _one(
            connection,
            "SELECT c_discount, c_last, c_credit, w_tax FROM customer, warehouse "
            "WHERE w_id = %s AND c_w_id = w_id AND c_d_id = %s AND c_id = %s",
            (warehouse, district, customer),
        )
        order, district_tax = _one(
            connection,
            "SELECT d_next_o_id, d_tax FROM district WHERE d_w_id = %s AND d_id = %s FOR UPDATE",
            (warehouse, district),
        )
        connection.execute(
            "UPDATE district SET d_next_o_id = d_next_o_id + 1 WHERE d_w_id = %s AND d_id = %s", (warehouse, district)
        )
        connection.execute(
            (
                "INSERT INTO orders (o_id, o_d_id, o_w_id, o_c_id, o_entry_d, o_ol_cnt, o_all_local) VALUES (%s, %s, "
                "%s, %s, %s, %s, %s)"
            ),
            (order, district, warehouse, customer, datetime.now(), count, int(is_local)),
        )
        connection.execute(
            "INSERT INTO new_order (no_o_id, no_d_id, no_w_id) VALUES (%s, %s, %s)", (order, district, warehouse)
        )
        total = Decimal(0)
        for number, line in enumerate(lines, 1):
            total += _order_line(connection, (order, district, warehouse, number), *line)
        total *= (1 - Decimal(str(discount))) * (1 + Decimal(str(warehouse_tax)) + Decimal(str(district_tax)))

    return work


def _order_line(connection: Connection, key: tuple[object, ...], supplier: int, item: int, quantity: int) -> Decimal:
    """Reduce an item's stock, insert its order line and return the line's amount.

    `key` is (order, district, warehouse, line number).
    """
    _, district, warehouse, _ = key
    found = connection.execute("SELECT i_price, i_name, i_data FROM item WHERE i_id = %s", (item,)).fetchone()
    if found is None:
        raise psycopg.Rollback
    amount = Decimal(str(found[0])) * quantity
    in_stock, place, _ = _one(
        connection,
        f"SELECT s_quantity, s_dist_{district:02}, s_data FROM stock WHERE s_i_id = %s AND s_w_id = %s FOR UPDATE",
        (item, supplier),
    )
    left = int(str(in_stock)) - quantity
    connection.execute(
        "UPDATE stock SET s_quantity = %s, s_ytd = s_ytd + %s, s_order_cnt = s_order_cnt + 1, s_remote_cnt = "
        "s_remote_cnt + %s "
        "WHERE s_i_id = %s AND s_w_id = %s",
        (left if left >= 10 else left + 91, quantity, int(supplier != warehouse), item, supplier),
    )
    connection.execute(
        "INSERT INTO order_line (ol_o_id, ol_d_id, ol_w_id, ol_number, ol_i_id, ol_supply_w_id, ol_quantity, "
        "ol_amount, ol_dist_info) "
        "VALUES (%s, %s, %s, %s, %s, %s, %s, %s, %s)",
        (*key, item, supplier, quantity, amount, place),
    )
    return amount


def _find_customer(chance: TpccRandom, scale: Scale, warehouse: int, district: int) -> Callable[[Connection], int]:
    """Return a function that selects a customer ID: by last name in 60% of cases, otherwise by number.

    Of the customers with that last name, sorted by first name, the middle one is chosen.
    """
    if chance.random() >= 0.6:
        number = chance.nonuniform(1023, 1, scale.customers)
        return lambda connection: number
    name = last_name(chance.last_name_number(scale))

    def by_name(connection: Connection) -> int:
        found = connection.execute(
            "SELECT c_id FROM customer WHERE c_w_id = %s AND c_d_id = %s AND c_last = %s ORDER BY c_first",
            (warehouse, district, name),
        ).fetchall()
        return int(str(found[(len(found) - 1) // 2][0]))

    return by_name


def payment(chance: TpccRandom, scale: Scale, warehouse: int) -> Work:
    """Build a Payment transaction, which records a payment and raises the district and warehouse totals."""
    district, amount = chance.randint(1, scale.districts), Decimal(chance.randint(100, 500_000)) / 100
    home = _other_warehouse(chance, scale, warehouse, 0.15)
    home_district = district if home == warehouse else chance.randint(1, scale.districts)
    find = _find_customer(chance, scale, home, home_district)

    def work(connection: Connection) -> None:
        warehouse_name, *_ = _one(
            connection,
            (
                "UPDATE warehouse SET w_ytd = w_ytd + %s WHERE w_id = %s RETURNING w_name, w_street_1, w_street_2, "
                "w_city, w_state, w_zip"
            ),
            (amount, warehouse),
        )
        district_name, *_ = _one(
            connection,
            "UPDATE district SET d_ytd = d_ytd + %s WHERE d_w_id = %s AND d_id = %s "
            "RETURNING d_name, d_street_1, d_street_2, d_city, d_state, d_zip",
            (amount, warehouse, district),
        )
        customer = find(connection)
        key = home, home_district, customer
        credit, *_ = _one(
            connection,
            "SELECT c_credit, c_first, c_middle, c_last, c_street_1, c_street_2, c_city, c_state, c_zip, c_phone, "
            "c_since, c_credit_lim, "
            "c_discount, c_balance FROM customer WHERE c_w_id = %s AND c_d_id = %s AND c_id = %s FOR UPDATE",
            key,
        )
        if credit == "BC":
            (data,) = _one(
                connection, "SELECT c_data FROM customer WHERE c_w_id = %s AND c_d_id = %s AND c_id = %s", key
            )
            data = f"{customer} {home_district} {home} {district} {warehouse} {amount} | {data}"[:500]
            connection.execute(
                "UPDATE customer SET c_balance = c_balance - %s, c_ytd_payment = c_ytd_payment + %s, c_payment_cnt = "
                "c_payment_cnt + 1, "
                "c_data = %s WHERE c_w_id = %s AND c_d_id = %s AND c_id = %s",
                (amount, amount, data, *key),
            )
        else:
            connection.execute(
                "UPDATE customer SET c_balance = c_balance - %s, c_ytd_payment = c_ytd_payment + %s, c_payment_cnt = "
                "c_payment_cnt + 1 "
                "WHERE c_w_id = %s AND c_d_id = %s AND c_id = %s",
                (amount, amount, *key),
            )
        connection.execute(
            (
                "INSERT INTO history (h_c_d_id, h_c_w_id, h_c_id, h_d_id, h_w_id, h_date, h_amount, h_data) VALUES "
                "(%s, %s, %s, %s, %s, %s, %s, %s)"
            ),
            (
                home_district, home, customer, district, warehouse, datetime.now(), amount,
                f"{warehouse_name}    {district_name}",
            ),
        )  # fmt: skip

    return work


def order_status(chance: TpccRandom, scale: Scale, warehouse: int) -> Work:
    """Build an Order-Status transaction, which reads a customer's latest order."""
    district = chance.randint(1, scale.districts)
    find = _find_customer(chance, scale, warehouse, district)

    def work(connection: Connection) -> None:
        customer = find(connection)
        _one(
            connection,
            "SELECT c_balance, c_first, c_middle, c_last FROM customer WHERE c_w_id = %s AND c_d_id = %s AND c_id = %s",
            (warehouse, district, customer),
        )
        order, *_ = _one(
            connection,
            (
                "SELECT o_id, o_entry_d, o_carrier_id FROM orders WHERE o_w_id = %s AND o_d_id = %s AND o_c_id = %s "
                "ORDER BY o_id DESC LIMIT 1"
            ),
            (warehouse, district, customer),
        )
        connection.execute(
            "SELECT ol_i_id, ol_supply_w_id, ol_quantity, ol_amount, ol_delivery_d FROM order_line "
            "WHERE ol_w_id = %s AND ol_d_id = %s AND ol_o_id = %s",
            (warehouse, district, order),
        ).fetchall()

    return work


def delivery(chance: TpccRandom, scale: Scale, warehouse: int) -> Work:
    """Build a Delivery transaction, which delivers the oldest new order of each district."""
    carrier = chance.randint(1, 10)

    def work(connection: Connection) -> None:
        for district in range(1, scale.districts + 1):
            oldest = connection.execute(
                "SELECT no_o_id FROM new_order WHERE no_w_id = %s AND no_d_id = %s ORDER BY no_o_id LIMIT 1 FOR UPDATE",
                (warehouse, district),
            ).fetchone()
            if oldest is None:
                continue
            key = warehouse, district, oldest[0]
            connection.execute("DELETE FROM new_order WHERE no_w_id = %s AND no_d_id = %s AND no_o_id = %s", key)
            (customer,) = _one(
                connection,
                "UPDATE orders SET o_carrier_id = %s WHERE o_w_id = %s AND o_d_id = %s AND o_id = %s RETURNING o_c_id",
                (carrier, *key),
            )
            connection.execute(
                "UPDATE order_line SET ol_delivery_d = %s WHERE ol_w_id = %s AND ol_d_id = %s AND ol_o_id = %s",
                (datetime.now(), *key),
            )
            (total,) = _one(
                connection,
                "SELECT sum(ol_amount) FROM order_line WHERE ol_w_id = %s AND ol_d_id = %s AND ol_o_id = %s",
                key,
            )
            connection.execute(
                "UPDATE customer SET c_balance = c_balance + %s, c_delivery_cnt = c_delivery_cnt + 1 "
                "WHERE c_w_id = %s AND c_d_id = %s AND c_id = %s",
                (total, warehouse, district, customer),
            )

    return work


def stock_level(chance: TpccRandom, scale: Scale, warehouse: int) -> Work:
    """Build a Stock-Level transaction, which counts the low-stock items in a district's last twenty orders."""
    district, threshold = chance.randint(1, scale.districts), chance.randint(10, 20)

    def work(connection: Connection) -> None:
        (next_order,) = _one(
            connection, "SELECT d_next_o_id FROM district WHERE d_w_id = %s AND d_id = %s", (warehouse, district)
        )
        _one(
            connection,
            "SELECT count(DISTINCT s_i_id) FROM order_line, stock WHERE ol_w_id = %s AND ol_d_id = %s AND ol_o_id < "
            "%s AND ol_o_id >= %s "
            "AND s_w_id = %s AND s_i_id = ol_i_id AND s_quantity < %s",
            (warehouse, district, next_order, int(str(next_order)) - 20, warehouse, threshold),
        )

    return work
