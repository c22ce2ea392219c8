"""The TPC-C consistency conditions (clause 3.3.2), which must hold whenever no transaction is open."""

from __future__ import annotations

import psycopg

_ORDERS = (
    "SELECT o_w_id AS w, o_d_id AS d, max(o_id) AS last, sum(o_ol_cnt) AS lines FROM orders GROUP BY o_w_id, o_d_id"
)
_NEW_ORDERS = (
    "SELECT no_w_id AS w, no_d_id AS d, min(no_o_id) AS first, max(no_o_id) AS last, count(*) AS count "
    "FROM new_order GROUP BY no_w_id, no_d_id"
)
_LINES_OF_ORDERS = (
    "SELECT ol_w_id AS w, ol_d_id AS d, ol_o_id AS o, count(*) AS lines, count(ol_delivery_d) AS delivered, "
    "sum(ol_amount) AS amount "
    "FROM order_line GROUP BY ol_w_id, ol_d_id, ol_o_id"
)
_DELIVERED = (
    f"SELECT o_w_id AS w, o_d_id AS d, o_c_id AS c, sum(amount) AS amount FROM orders JOIN ({_LINES_OF_ORDERS}) lines "
    "ON (w, d, o) = (o_w_id, o_d_id, o_id) WHERE delivered > 0 GROUP BY o_w_id, o_d_id, o_c_id"
)
_PAID = (
    "SELECT h_c_w_id AS w, h_c_d_id AS d, h_c_id AS c, sum(h_amount) AS amount FROM history GROUP BY h_c_w_id, "
    "h_c_d_id, h_c_id"
)

VIOLATIONS = {
    "1: the sum of a warehouse is that of its districts": (
        "SELECT w_id FROM warehouse JOIN district ON d_w_id = w_id GROUP BY w_id, w_ytd HAVING w_ytd <> sum(d_ytd)"
    ),
    "2: a district's next order follows its last one": (
        f"SELECT d_w_id, d_id FROM district LEFT JOIN ({_ORDERS}) o ON (o.w, o.d) = (d_w_id, d_id) LEFT JOIN "
        f"({_NEW_ORDERS}) n "
        "ON (n.w, n.d) = (d_w_id, d_id) WHERE d_next_o_id - 1 IS DISTINCT FROM o.last OR d_next_o_id - 1 <> n.last"
    ),
    "3: new orders have no gaps": f"SELECT w, d FROM ({_NEW_ORDERS}) n WHERE last - first + 1 <> count",
    "4: a district's orders have as many lines as they say": (
        f"SELECT o.w, o.d FROM ({_ORDERS}) o LEFT JOIN (SELECT ol_w_id AS w, ol_d_id AS d, count(*) AS lines FROM "
        "order_line "
        "GROUP BY ol_w_id, ol_d_id) l ON (l.w, l.d) = (o.w, o.d) WHERE o.lines IS DISTINCT FROM l.lines"
    ),
    "5: an order is new until a carrier has it": (
        "SELECT o_w_id, o_d_id, o_id FROM orders LEFT JOIN new_order ON (no_w_id, no_d_id, no_o_id) = (o_w_id, "
        "o_d_id, o_id) "
        "WHERE (o_carrier_id IS NULL) <> (no_o_id IS NOT NULL)"
    ),
    "6: an order has as many lines as it says": (
        f"SELECT o_w_id, o_d_id, o_id FROM orders LEFT JOIN ({_LINES_OF_ORDERS}) l ON (w, d, o) = (o_w_id, o_d_id, "
        "o_id) "
        "WHERE o_ol_cnt IS DISTINCT FROM lines"
    ),
    "7: lines are delivered with their order": (
        f"SELECT w, d, o FROM orders JOIN ({_LINES_OF_ORDERS}) l ON (w, d, o) = (o_w_id, o_d_id, o_id) "
        "WHERE delivered <> CASE WHEN o_carrier_id IS NULL THEN 0 ELSE lines END"
    ),
    "8: the sum of a warehouse is that of its payments": (
        "SELECT w_id FROM warehouse LEFT JOIN history ON h_w_id = w_id GROUP BY w_id, w_ytd HAVING w_ytd IS DISTINCT "
        "FROM sum(h_amount)"
    ),
    "9: the sum of a district is that of its payments": (
        "SELECT d_w_id, d_id FROM district LEFT JOIN history ON (h_w_id, h_d_id) = (d_w_id, d_id) GROUP BY d_w_id, "
        "d_id, d_ytd "
        "HAVING d_ytd IS DISTINCT FROM sum(h_amount)"
    ),
    "10: a customer owes what was delivered and not paid": (
        f"SELECT c_w_id, c_d_id, c_id FROM customer LEFT JOIN ({_DELIVERED}) o ON (o.w, o.d, o.c) = (c_w_id, c_d_id, "
        "c_id) "
        f"LEFT JOIN ({_PAID}) p ON (p.w, p.d, p.c) = (c_w_id, c_d_id, c_id) "
        "WHERE c_balance <> coalesce(o.amount, 0) - coalesce(p.amount, 0)"
    ),
    "12: balance and payments are what was delivered": (
        f"SELECT c_w_id, c_d_id, c_id FROM customer LEFT JOIN ({_DELIVERED}) o ON (w, d, c) = (c_w_id, c_d_id, c_id) "
        "WHERE c_balance + c_ytd_payment <> coalesce(amount, 0)"
    ),
}
"""For each numbered condition, a query that returns the rows that violate it.

Condition 11 (each district has 2100 orders that are not new) is omitted, because it holds only before the first
Delivery.
"""


def violated(connection: psycopg.Connection[tuple[object, ...]]) -> list[str]:
    """Return a description of each violated condition, with one example row."""
    found = []
    for condition, query in VIOLATIONS.items():
        row = connection.execute(query.encode(), prepare=False).fetchone()
        if row is not None:
            found.append(f"{condition} (not for {row})")
    return found
