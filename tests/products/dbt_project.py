"""A dbt project with seeds, a view, a table, incremental models, a snapshot and tests.

The project is built four times while its source table changes.
"""

import os
import subprocess
from pathlib import Path

import psycopg2

FILES = {
    "dbt_project.yml": """
name: shop
version: "1.0"
profile: shop
models: {shop: {+materialized: table}}
""",
    "profiles.yml": f"""
shop:
  target: dev
  outputs:
    dev: {{type: postgres, host: {os.environ["PGHOST"]}, port: {os.environ["PGPORT"]}, user: {os.environ["PGUSER"]},
          password: {os.environ["PGPASSWORD"]}, dbname: {os.environ["PGDATABASE"]}, schema: analytics, threads: 4}}
""",
    "seeds/country.csv": "code,name\nfi,Finland\nse,Sweden\n",
    "models/sources.yml": """
version: 2
sources: [{name: app, schema: public, tables: [{name: orders}]}]
models:
  - name: orders_clean
    columns:
      - {name: id, data_tests: [unique, not_null]}
      - {name: country, data_tests: [{relationships: {arguments: {to: ref('country'), field: code}}}]}
""",
    "models/orders_clean.sql": """
{{ config(materialized='view') }}
select id, lower(country) as country, amount::numeric(10, 2) as amount, changed from {{ source('app', 'orders') }}
""",
    "models/by_country.sql": """
select c.name, count(o.id) as orders, coalesce(sum(o.amount), 0) as amount
from {{ ref('country') }} c left join {{ ref('orders_clean') }} o on o.country = c.code group by c.name
""",
    "models/orders_latest.sql": """
{{ config(materialized='incremental', unique_key='id', indexes=[{'columns': ['id'], 'unique': true}]) }}
select * from {{ ref('orders_clean') }}
{% if is_incremental() %} where changed > (select max(changed) from {{ this }}) {% endif %}
""",
    "models/orders_merged.sql": """
{{ config(materialized='incremental', unique_key='id', incremental_strategy='merge', \
on_schema_change='append_new_columns') }}
select id, amount, changed {% if is_incremental() %}, country {% endif %} from {{ ref('orders_clean') }}
{% if is_incremental() %} where changed > (select max(changed) from {{ this }}) {% endif %}
""",
    "models/summary.sql": """
{{ config(materialized='materialized_view') }}
select country, max(changed) as latest from {{ ref('orders_clean') }} group by country
""",
    "snapshots/orders_history.sql": """
{% snapshot orders_history %}
{{ config(unique_key='id', strategy='timestamp', updated_at='changed', invalidate_hard_deletes=True) }}
select * from {{ source('app', 'orders') }}
{% endsnapshot %}
""",
}


def dbt(*words: str) -> None:
    subprocess.run(
        ["dbt", *words, "--profiles-dir", "."],
        check=True,
        env={**os.environ, "DBT_SEND_ANONYMOUS_USAGE_STATS": "false"},
    )


def main() -> None:
    for name, text in FILES.items():
        Path(name).parent.mkdir(exist_ok=True)
        Path(name).write_text(text)
    connection = psycopg2.connect("")
    connection.autocommit = True
    cursor = connection.cursor()

    def rows(query: str) -> list[tuple]:
        cursor.execute(query)
        return cursor.fetchall()

    cursor.execute("CREATE TABLE orders (id int PRIMARY KEY, country text, amount float8, changed timestamp)")
    cursor.execute("INSERT INTO orders SELECT n, 'FI', n, '2024-01-01' FROM generate_series(1, 100) n")
    dbt("build")
    cursor.execute("UPDATE orders SET amount = 1000, country = 'SE', changed = '2024-01-02' WHERE id <= 10")
    cursor.execute("INSERT INTO orders VALUES (101, 'SE', 5, '2024-01-02')")
    cursor.execute("DELETE FROM orders WHERE id = 100")
    dbt("build")
    dbt("build")
    assert rows("SELECT name, orders::int, amount::int FROM analytics.by_country ORDER BY 1") == [
        ("Finland", 89, sum(range(11, 100))),
        ("Sweden", 11, 10_005),
    ]
    for table in "orders_latest", "orders_merged":
        assert rows(
            f"SELECT count(*)::int, sum(amount)::int, count(*) FILTER (WHERE country = 'se') FROM analytics.{table}"
        ) == [(101, sum(range(11, 101)) + 10_005, 11)]
    assert rows("SELECT count(*)::int, count(dbt_valid_to)::int FROM analytics.orders_history") == [(111, 11)]
    dbt("build", "--full-refresh")
    assert rows("SELECT count(*)::int FROM analytics.orders_latest") == [(100,)]
    dbt("docs", "generate")
    print(
        "built four times: seed, view, tables, incremental by delete and by MERGE, materialized view, snapshot, "
        "tests; catalog read"
    )


if __name__ == "__main__":
    main()
