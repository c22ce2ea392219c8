"""The nine TPC-C tables and their initial rows (clauses 1.3 and 4.3.3).

warehouse ◀── district ◀── customer ◀── history
    ▲             ▲            ▲
    │             └─────── orders ◀── new_order
    │                          ▲
  stock ◀───────────────── order_line
    │
    ▼
  item
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from datetime import datetime
from itertools import product

import psycopg

from loadtest.tpcc.values import LAST_NAMES, LOADED_SHIFT, Scale, TpccRandom, last_name

CHUNK_ROWS = 2000

SCHEMA = """
CREATE TABLE warehouse (w_id int PRIMARY KEY, w_name varchar(10) NOT NULL, w_street_1 varchar(20) NOT NULL,
    w_street_2 varchar(20) NOT NULL,
    w_city varchar(20) NOT NULL, w_state char(2) NOT NULL, w_zip char(9) NOT NULL, w_tax numeric(4,4) NOT NULL,
    w_ytd numeric(12,2) NOT NULL);
CREATE TABLE district (d_id int, d_w_id int, d_name varchar(10) NOT NULL, d_street_1 varchar(20) NOT NULL,
    d_street_2 varchar(20) NOT NULL,
    d_city varchar(20) NOT NULL, d_state char(2) NOT NULL, d_zip char(9) NOT NULL, d_tax numeric(4,4) NOT NULL,
    d_ytd numeric(12,2) NOT NULL,
    d_next_o_id int NOT NULL, PRIMARY KEY (d_w_id, d_id));
CREATE TABLE customer (c_id int, c_d_id int, c_w_id int, c_first varchar(16) NOT NULL, c_middle char(2) NOT NULL,
    c_last varchar(16) NOT NULL,
    c_street_1 varchar(20) NOT NULL, c_street_2 varchar(20) NOT NULL, c_city varchar(20) NOT NULL,
    c_state char(2) NOT NULL, c_zip char(9) NOT NULL,
    c_phone char(16) NOT NULL, c_since timestamp NOT NULL, c_credit char(2) NOT NULL,
    c_credit_lim numeric(12,2) NOT NULL,
    c_discount numeric(4,4) NOT NULL, c_balance numeric(12,2) NOT NULL, c_ytd_payment numeric(12,2) NOT NULL,
    c_payment_cnt int NOT NULL,
    c_delivery_cnt int NOT NULL, c_data varchar(500) NOT NULL, PRIMARY KEY (c_w_id, c_d_id, c_id));
CREATE TABLE history (h_c_id int NOT NULL, h_c_d_id int NOT NULL, h_c_w_id int NOT NULL, h_d_id int NOT NULL,
    h_w_id int NOT NULL,
    h_date timestamp NOT NULL, h_amount numeric(6,2) NOT NULL, h_data varchar(24) NOT NULL);
CREATE TABLE orders (o_id int, o_d_id int, o_w_id int, o_c_id int NOT NULL, o_entry_d timestamp NOT NULL,
    o_carrier_id int, o_ol_cnt int NOT NULL,
    o_all_local int NOT NULL, PRIMARY KEY (o_w_id, o_d_id, o_id));
CREATE TABLE new_order (no_o_id int, no_d_id int, no_w_id int, PRIMARY KEY (no_w_id, no_d_id, no_o_id));
CREATE TABLE item (i_id int PRIMARY KEY, i_im_id int NOT NULL, i_name varchar(24) NOT NULL,
    i_price numeric(5,2) NOT NULL,
    i_data varchar(50) NOT NULL);
CREATE TABLE stock (s_i_id int, s_w_id int, s_quantity int NOT NULL, s_dist_01 char(24) NOT NULL,
    s_dist_02 char(24) NOT NULL,
    s_dist_03 char(24) NOT NULL, s_dist_04 char(24) NOT NULL, s_dist_05 char(24) NOT NULL, s_dist_06 char(24) NOT NULL,
    s_dist_07 char(24) NOT NULL,
    s_dist_08 char(24) NOT NULL, s_dist_09 char(24) NOT NULL, s_dist_10 char(24) NOT NULL, s_ytd numeric(8,0) NOT NULL,
    s_order_cnt int NOT NULL,
    s_remote_cnt int NOT NULL, s_data varchar(50) NOT NULL, PRIMARY KEY (s_w_id, s_i_id));
CREATE TABLE order_line (ol_o_id int, ol_d_id int, ol_w_id int, ol_number int, ol_i_id int NOT NULL,
    ol_supply_w_id int NOT NULL,
    ol_delivery_d timestamp, ol_quantity int NOT NULL, ol_amount numeric(6,2) NOT NULL, ol_dist_info char(24) NOT NULL,
    PRIMARY KEY (ol_w_id, ol_d_id, ol_o_id, ol_number));
"""

AFTER_LOADING = """
CREATE INDEX customer_name ON customer (c_w_id, c_d_id, c_last, c_first);
CREATE INDEX orders_customer ON orders (o_w_id, o_d_id, o_c_id, o_id);
ALTER TABLE district ADD FOREIGN KEY (d_w_id) REFERENCES warehouse;
ALTER TABLE customer ADD FOREIGN KEY (c_w_id, c_d_id) REFERENCES district;
ALTER TABLE history ADD FOREIGN KEY (h_c_w_id, h_c_d_id, h_c_id) REFERENCES customer;
ALTER TABLE history ADD FOREIGN KEY (h_w_id, h_d_id) REFERENCES district;
ALTER TABLE orders ADD FOREIGN KEY (o_w_id, o_d_id, o_c_id) REFERENCES customer;
ALTER TABLE new_order ADD FOREIGN KEY (no_w_id, no_d_id, no_o_id) REFERENCES orders;
ALTER TABLE stock ADD FOREIGN KEY (s_w_id) REFERENCES warehouse;
ALTER TABLE stock ADD FOREIGN KEY (s_i_id) REFERENCES item;
ALTER TABLE order_line ADD FOREIGN KEY (ol_w_id, ol_d_id, ol_o_id) REFERENCES orders;
ALTER TABLE order_line ADD FOREIGN KEY (ol_supply_w_id, ol_i_id) REFERENCES stock;
"""

Row = tuple[object, ...]
NULL = r"\N"


class Rows:
    """Generates the initial rows of each table from a fixed seed."""

    def __init__(self, scale: Scale) -> None:
        self.scale = scale
        self.loaded_at = datetime.now().isoformat(" ", "seconds")
        self._districts = list(product(range(1, scale.warehouses + 1), range(1, scale.districts + 1)))

    def of(self, table: str) -> Iterator[Row]:
        """Return an iterator over a table's initial rows."""
        makers: dict[str, Callable[[TpccRandom], Iterator[Row]]] = {
            "warehouse": self._warehouses, "district": self._all_districts, "customer": self._customers,
            "history": self._history, "orders": self._orders, "new_order": self._new_orders, "item": self._items,
            "stock": self._stock, "order_line": self._order_lines,
        }  # fmt: skip
        return makers[table](TpccRandom(table))

    def _address(self, chance: TpccRandom) -> Row:
        streets = chance.text(10, 20), chance.text(10, 20), chance.text(10, 20)
        return *streets, "".join(chance.choices("ABCDEFGHIJKLMNOPQRSTUVWXYZ", k=2)), chance.digits(4) + "11111"

    def _warehouses(self, chance: TpccRandom) -> Iterator[Row]:
        total = 10 * self.scale.customers * self.scale.districts
        for warehouse in range(1, self.scale.warehouses + 1):
            yield warehouse, chance.text(6, 10), *self._address(chance), f"{chance.randint(0, 2000) / 10000:.4f}", total

    def _all_districts(self, chance: TpccRandom) -> Iterator[Row]:
        customers = self.scale.customers
        for warehouse, district in self._districts:
            tax = f"{chance.randint(0, 2000) / 10000:.4f}"
            yield district, warehouse, chance.text(6, 10), *self._address(chance), tax, 10 * customers, customers + 1

    def _customers(self, chance: TpccRandom) -> Iterator[Row]:
        for warehouse, district in self._districts:
            for customer in range(1, self.scale.customers + 1):
                name = customer - 1 if customer <= LAST_NAMES else chance.nonuniform(255, 0, 999, LOADED_SHIFT)
                yield (
                    customer, district, warehouse, chance.text(8, 16), "OE", last_name(name), *self._address(chance),
                    chance.digits(16), self.loaded_at, "BC" if chance.random() < 0.1 else "GC", "50000.00",
                    f"{chance.randint(0, 5000) / 10000:.4f}", "-10.00", "10.00", 1, 0, chance.text(300, 500),
                )  # fmt: skip

    def _history(self, chance: TpccRandom) -> Iterator[Row]:
        for warehouse, district in self._districts:
            for customer in range(1, self.scale.customers + 1):
                yield customer, district, warehouse, district, warehouse, self.loaded_at, "10.00", chance.text(12, 24)

    def _lines_of(self, warehouse: int, district: int, order: int) -> int:
        """Return an order's number of lines, 5 to 15. It is deterministic so that orders and order_line agree."""
        return 5 + hash((warehouse, district, order)) % 11

    def _orders(self, chance: TpccRandom) -> Iterator[Row]:
        for warehouse, district in self._districts:
            customers = chance.sample(range(1, self.scale.customers + 1), self.scale.customers)
            for order, customer in enumerate(customers, 1):
                carrier = chance.randint(1, 10) if order <= self.scale.delivered else NULL
                lines = self._lines_of(warehouse, district, order)
                yield order, district, warehouse, customer, self.loaded_at, carrier, lines, 1

    def _new_orders(self, chance: TpccRandom) -> Iterator[Row]:
        for warehouse, district in self._districts:
            for order in range(self.scale.delivered + 1, self.scale.customers + 1):
                yield order, district, warehouse

    def _items(self, chance: TpccRandom) -> Iterator[Row]:
        for item in range(1, self.scale.items + 1):
            price = f"{chance.randint(100, 10_000) / 100:.2f}"
            yield item, chance.randint(1, 10_000), chance.text(14, 24), price, chance.data()

    def _stock(self, chance: TpccRandom) -> Iterator[Row]:
        text = chance.text
        for warehouse in range(1, self.scale.warehouses + 1):
            for item in range(1, self.scale.items + 1):
                places = [text(24) for _ in range(10)]
                yield item, warehouse, chance.randint(10, 100), *places, 0, 0, 0, chance.data()

    def _order_lines(self, chance: TpccRandom) -> Iterator[Row]:
        for warehouse, district in self._districts:
            for order in range(1, self.scale.customers + 1):
                is_delivered = order <= self.scale.delivered
                for line in range(1, self._lines_of(warehouse, district, order) + 1):
                    amount = "0.00" if is_delivered else f"{chance.randint(1, 999_999) / 100:.2f}"
                    yield (
                        order, district, warehouse, line, chance.randint(1, self.scale.items), warehouse,
                        self.loaded_at if is_delivered else NULL, 5, amount, chance.text(24),
                    )  # fmt: skip

    def text(self, table: str) -> Iterator[bytes]:
        """Yield a table's rows in COPY text format, in chunks of `CHUNK_ROWS`."""
        lines: list[str] = []
        for row in self.of(table):
            lines.append("\t".join(map(str, row)) + "\n")
            if len(lines) == CHUNK_ROWS:
                yield "".join(lines).encode()
                lines = []
        yield "".join(lines).encode()


TABLES = ("warehouse", "district", "customer", "history", "orders", "new_order", "item", "stock", "order_line")


def load(connection: psycopg.Connection[tuple[object, ...]], scale: Scale) -> None:
    """Create and fill the tables, which must not exist yet. `connection` must be in autocommit mode."""
    connection.execute(SCHEMA, prepare=False)
    rows = Rows(scale)
    with connection.cursor() as cursor:
        for table in TABLES:
            with cursor.copy(f"COPY {table} FROM STDIN") as copy:
                for chunk in rows.text(table):
                    copy.write(chunk)
    connection.execute(AFTER_LOADING, prepare=False)
    connection.execute("ANALYZE")
