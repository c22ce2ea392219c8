"""Locust users for TPC-C: terminals without keying and think times.

    locust -f loadtest/tpcc/locustfile.py --host postgresql://postgres@127.0.0.1:5433/postgres \\
        --headless -u 8 -r 8 -t 30s
    locust -f loadtest/tpcc/locustfile.py --host … --tags stock-level        one transaction type only

If the tables do not exist when the test starts, one warehouse is loaded. `python -m loadtest.tpcc` can load more.
`deploy.tools.load.users` explains how retries appear in the statistics.
"""

from __future__ import annotations

# Import Locust first: it monkey-patches sockets for gevent, and psycopg checks for that when it is imported.
from locust import TaskSet, events, tag, task
from locust.env import Environment

import psycopg  # isort: skip

from loadtest.tpcc import transactions  # isort: skip
from loadtest.tpcc.tables import load  # isort: skip
from loadtest.tpcc.values import TpccRandom, Scale  # isort: skip
from deploy.tools.load.users import SqlUser  # isort: skip


def prepare(environment: Environment, **options: object) -> None:
    """Load one warehouse if the tables do not exist."""
    with psycopg.connect(str(environment.host), autocommit=True) as connection:
        if connection.execute("SELECT to_regclass('order_line')").fetchone() == (None,):
            load(connection, Scale())


events.test_start.add_listener(prepare)  # type: ignore[no-untyped-call]  # locust types its hooks in part


class Deck(TaskSet):
    """The transaction mix of clause 5.2.4.2: a deck of 23 cards, dealt in random order and then reshuffled.

    This gives every run nearly the same share of each transaction type.
    """

    user: Terminal

    def on_start(self) -> None:
        """Start with an empty deck."""
        self.cards: list[object] = []

    def get_next_task(self) -> object:
        """Return the task on the next card, reshuffling when the deck is empty."""
        if not self.cards:
            self.cards = self.user.chance.sample(self.tasks, len(self.tasks))
        return self.cards.pop()

    @tag("new-order")
    @task(10)
    def new_order(self) -> None:
        """Run a New-Order transaction."""
        self.user.run_one("New-Order", transactions.new_order)

    @tag("payment")
    @task(10)
    def payment(self) -> None:
        """Run a Payment transaction."""
        self.user.run_one("Payment", transactions.payment)

    @tag("order-status")
    @task(1)
    def order_status(self) -> None:
        """Run an Order-Status transaction."""
        self.user.run_one("Order-Status", transactions.order_status)

    @tag("delivery")
    @task(1)
    def delivery(self) -> None:
        """Run a Delivery transaction, which delivers one order per district."""
        self.user.run_one("Delivery", transactions.delivery)

    @tag("stock-level")
    @task(1)
    def stock_level(self) -> None:
        """Run a Stock-Level transaction."""
        self.user.run_one("Stock-Level", transactions.stock_level)


class Terminal(SqlUser):
    """A TPC-C terminal: a client with one home warehouse."""

    tasks = [Deck]
    count = 0

    def on_start(self) -> None:
        """Connect, and assign the terminal a warehouse in round-robin order."""
        super().on_start()
        self.inputs = TpccRandom()
        self.scale = Scale.of(self.connection)
        self.connection.rollback()
        self.warehouse = Terminal.count % self.scale.warehouses + 1
        Terminal.count += 1

    def run_one(self, name: str, kind: transactions.Kind) -> None:
        """Generate the input for one transaction of type `kind`, run it, and report it as `name`."""
        self.transaction(name, kind(self.inputs, self.scale, self.warehouse))
