"""The sample shop of `boreal demo`, and the commands that it suggests."""

from __future__ import annotations

from pathlib import Path

from deploy.tools.cli.discovery import in_directory, sql_command
from deploy.tools.cli.sql_client import Client

_SHOP = Path(__file__).with_name("shop.sql")

_SUGGESTIONS = """
The database postgres has a sample shop: customers, products, orders and order_items.
Explore it in the web console at {url}, or try these commands in a second terminal.

1. Run a query:

    {sql} -c "SELECT name, sum(quantity) AS sold FROM order_items
        JOIN products ON id = product_id GROUP BY name ORDER BY sold DESC LIMIT 3"

2. Follow the change stream (CDC) for five seconds, and change a price in the meantime:

    curl -sN --max-time 5 '{url}/v1/stream?tables=products&from={position}' &
    sleep 1; {sql} -c "UPDATE products SET price = price + 10 WHERE id = 1"

3. Compare the row with what it was before the change (time travel):

    {sql} -c "SELECT * FROM products WHERE id = 1" \\
        -c "SELECT * FROM products WHERE id = 1 AS OF POSITION {position}"
"""


def load_shop(directory: Path) -> None:
    """Load the sample shop into the node that runs in `directory`, in one transaction, unless it is already there."""
    with Client(in_directory(directory)) as client:
        if client.run("SELECT to_regclass('public.order_items')") == [[None]]:
            client.run(_SHOP.read_text("utf-8"))


def suggestions(directory: Path, url: str, position: int) -> str:
    """Return three things to try on the node that has this HTTP `url` and is at this journal `position`."""
    return _SUGGESTIONS.format(sql=sql_command(directory), url=url, position=position)
