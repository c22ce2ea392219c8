"""Two Locust workloads that run against PostgreSQL or Boreal through psycopg.

`BankUser` runs pgbench's TPC-B-like transaction, which updates one account, one teller and one branch, and inserts a
history row. `ShopUser` is a mix in which 70% of the transactions are read-only: browsing products and viewing a
customer's orders. The rest place orders (one to five lines, reducing stock), ship them and restock.

Conflicts are retried and reported as described in `deploy.tools.load.users`.
"""

from __future__ import annotations

from decimal import Decimal

from locust import task

from deploy.tools.load.users import Connection, SqlUser

BRANCHES, TELLERS, ACCOUNTS = 2, 20, 20_000
CUSTOMERS, PRODUCTS, STOCK = 1000, 500, 1_000_000

BANK = f"""
CREATE TABLE bank_branches (bid int PRIMARY KEY, balance bigint NOT NULL);
CREATE TABLE bank_tellers (tid int PRIMARY KEY, bid int NOT NULL, balance bigint NOT NULL);
CREATE TABLE bank_accounts (aid int PRIMARY KEY, bid int NOT NULL, balance bigint NOT NULL, filler char(84));
CREATE TABLE bank_history (tid int, bid int, aid int, delta int, at timestamp);
INSERT INTO bank_branches SELECT i, 0 FROM generate_series(1, {BRANCHES}) i;
INSERT INTO bank_tellers SELECT i, (i - 1) % {BRANCHES} + 1, 0 FROM generate_series(1, {TELLERS}) i;
INSERT INTO bank_accounts SELECT i, (i - 1) % {BRANCHES} + 1, 0, '' FROM generate_series(1, {ACCOUNTS}) i;
"""

SHOP = f"""
CREATE TABLE shop_customers (id int PRIMARY KEY, name text NOT NULL, spent numeric(12,2) NOT NULL DEFAULT 0);
CREATE TABLE shop_products (id int PRIMARY KEY, name text NOT NULL, price numeric(8,2) NOT NULL,
    stock int NOT NULL CHECK (stock >= 0));
CREATE TABLE shop_orders (id uuid PRIMARY KEY DEFAULT gen_random_uuid(),
    customer int NOT NULL REFERENCES shop_customers,
    at timestamptz NOT NULL DEFAULT now(), total numeric(12,2) NOT NULL, shipped boolean NOT NULL DEFAULT false);
CREATE TABLE shop_lines (order_id uuid REFERENCES shop_orders, line int, product int NOT NULL REFERENCES shop_products,
    quantity int NOT NULL, price numeric(8,2) NOT NULL, PRIMARY KEY (order_id, line));
CREATE INDEX shop_orders_customer ON shop_orders (customer);
INSERT INTO shop_customers (id, name) SELECT i, 'customer ' || i FROM generate_series(1, {CUSTOMERS}) i;
INSERT INTO shop_products SELECT i, 'product ' || i, i % 97 + 0.99, {STOCK} FROM generate_series(1, {PRODUCTS}) i;
"""


class BankUser(SqlUser):
    """The TPC-B-like workload. Every transaction updates its branch's row, so conflicts are frequent."""

    @task
    def transfer(self) -> None:
        """Deposit or withdraw a random amount in a random account."""
        account, teller = self.chance.randint(1, ACCOUNTS), self.chance.randint(1, TELLERS)
        branch, delta = (teller - 1) % BRANCHES + 1, self.chance.randint(-5000, 5000)

        def work(connection: Connection) -> None:
            connection.execute("UPDATE bank_accounts SET balance = balance + %s WHERE aid = %s", (delta, account))
            connection.execute("SELECT balance FROM bank_accounts WHERE aid = %s", (account,)).fetchone()
            connection.execute("UPDATE bank_tellers SET balance = balance + %s WHERE tid = %s", (delta, teller))
            connection.execute("UPDATE bank_branches SET balance = balance + %s WHERE bid = %s", (delta, branch))
            connection.execute(
                "INSERT INTO bank_history VALUES (%s, %s, %s, %s, current_timestamp)", (teller, branch, account, delta)
            )

        self.transaction("transfer", work)


class ShopUser(SqlUser):
    """An online shop workload in which 70% of the transactions are read-only."""

    @task(40)
    def browse(self) -> None:
        """Read a page of products."""
        first = self.chance.randint(1, PRODUCTS - 20)
        self.transaction(
            "browse",
            lambda connection: (
                connection.execute(
                    "SELECT id, name, price, stock FROM shop_products WHERE id BETWEEN %s AND %s ORDER BY id",
                    (first, first + 19),
                ).fetchall()
                and None
            ),
        )

    @task(30)
    def look_at_orders(self) -> None:
        """Read a customer's newest orders, with a summary of their lines."""
        customer = self.chance.randint(1, CUSTOMERS)
        self.transaction(
            "look at orders",
            lambda connection: (
                connection.execute(
                    "SELECT o.id, o.at, o.total, o.shipped, count(*), sum(l.quantity) FROM shop_orders o "
                    "JOIN shop_lines l ON l.order_id = o.id WHERE o.customer = %s GROUP BY o.id ORDER BY o.at DESC "
                    "LIMIT 10",
                    (customer,),
                ).fetchall()
                and None
            ),
        )

    @task(20)
    def place_order(self) -> None:
        """Order one to five products and reduce their stock."""
        customer = self.chance.randint(1, CUSTOMERS)
        # Two orders that lock the same products in opposite order would deadlock, as in PostgreSQL.
        products = sorted(self.chance.sample(range(1, PRODUCTS + 1), self.chance.randint(1, 5)))
        quantities = [self.chance.randint(1, 3) for _ in products]

        def work(connection: Connection) -> None:
            found_prices = connection.execute("SELECT id, price FROM shop_products WHERE id = ANY(%s)", (products,))
            prices = {product: Decimal(str(price)) for product, price in found_prices}
            total = sum(prices[product] * quantity for product, quantity in zip(products, quantities, strict=True))
            found = connection.execute(
                "INSERT INTO shop_orders (customer, total) VALUES (%s, %s) RETURNING id", (customer, total)
            ).fetchone()
            assert found is not None
            for line, (product, quantity) in enumerate(zip(products, quantities, strict=True), 1):
                connection.execute("UPDATE shop_products SET stock = stock - %s WHERE id = %s", (quantity, product))
                connection.execute(
                    "INSERT INTO shop_lines VALUES (%s, %s, %s, %s, %s)",
                    (found[0], line, product, quantity, prices[product]),
                )
            connection.execute("UPDATE shop_customers SET spent = spent + %s WHERE id = %s", (total, customer))

        self.transaction("place order", work)

    @task(7)
    def ship(self) -> None:
        """Mark all of a customer's unshipped orders as shipped."""
        customer = self.chance.randint(1, CUSTOMERS)
        self.transaction(
            "ship",
            lambda connection: (
                connection.execute(
                    "UPDATE shop_orders SET shipped = true WHERE customer = %s AND NOT shipped", (customer,)
                )
                and None
            ),
        )

    @task(3)
    def restock(self) -> None:
        """Increase the stock of one product."""
        product = self.chance.randint(1, PRODUCTS)
        self.transaction(
            "restock",
            lambda connection: (
                connection.execute("UPDATE shop_products SET stock = stock + 100 WHERE id = %s", (product,)) and None
            ),
        )


READ_ONLY = ("browse", "look at orders")

WORKLOADS: dict[str, tuple[type[SqlUser], str, dict[str, str]]] = {
    "shop": (ShopUser, SHOP, {
        "count(*) FROM shop_orders": "count(*) FROM receipts WHERE name = 'place order'",
        "sum(total) FROM shop_orders": "sum(quantity * price) FROM shop_lines",
        "sum(spent) FROM shop_customers": "sum(total) FROM shop_orders",
        "sum(quantity) FROM shop_lines":
            f"sum({STOCK} - stock) + (SELECT 100 * count(*) FROM receipts WHERE name = 'restock') FROM shop_products",
    }),
    "bank": (BankUser, BANK, {
        "count(*) FROM bank_history": "count(*) FROM receipts",
        "sum(balance) FROM bank_accounts": "sum(delta) FROM bank_history",
        "sum(balance) FROM bank_tellers": "sum(delta) FROM bank_history",
        "sum(balance) FROM bank_branches": "sum(delta) FROM bank_history",
    }),
}  # fmt: skip
"""For `boreal load`: each workload's user, the script for its tables, and pairs of totals that must be equal."""
