"""Fifty typical application queries on the `loadtest.shop` schema, as Django, SQLAlchemy, Prisma and Rails emit them.

Each query is the SQL text that the ORM sends for this schema. Django interpolates values into the text, while the
others bind them to a prepared statement. `%s` is the placeholder in both cases. A query's name describes what an
application uses it for.
"""

from __future__ import annotations

from typing import NamedTuple

Value = int | float | str | bool | list[int] | list[str]


class Query(NamedTuple):
    """A query and its parameter values. `mapper` is the ORM, and prefixes the query's name in reports."""

    mapper: str
    name: str
    text: str
    values: tuple[Value, ...] = ()


_D = "django"
_S = "sqlalchemy"
_P = "prisma"
_R = "rails"

_DJANGO_ORDER = (
    '"customer_order"."id", "customer_order"."customer_id", "customer_order"."status", "customer_order"."total", '
    '"customer_order"."placed_at", "customer_order"."shipped_at", "customer_order"."note"'
)
_DJANGO_CUSTOMER = (
    '"customer"."id", "customer"."email", "customer"."first_name", "customer"."last_name", "customer"."country", '
    '"customer"."is_active", "customer"."created_at"'
)
_DJANGO_PRODUCT = (
    '"product"."id", "product"."category_id", "product"."sku", "product"."name", "product"."price", "product"."stock", '
    '"product"."is_published", "product"."created_at"'
)
_DJANGO_ITEM = (
    '"order_item"."id", "order_item"."order_id", "order_item"."product_id", "order_item"."quantity", '
    '"order_item"."price"'
)
_PRISMA_ORDER = (
    '"public"."customer_order"."id", "public"."customer_order"."customer_id", "public"."customer_order"."status", '
    '"public"."customer_order"."total", "public"."customer_order"."placed_at"'
)
_ALCHEMY_ORDER = (
    "customer_order.id AS customer_order_id, customer_order.customer_id AS customer_order_customer_id, "
    "customer_order.status AS "
    "customer_order_status, customer_order.total AS customer_order_total, customer_order.placed_at AS "
    "customer_order_placed_at"
)

_DJANGO = (
    Query(_D, "order list, select_related", (
        f'SELECT {_DJANGO_ORDER}, {_DJANGO_CUSTOMER} FROM "customer_order" INNER JOIN "customer" ON '
        '("customer_order"."customer_id" = "customer"."id") ORDER BY "customer_order"."id" DESC LIMIT 20'
    )),
    Query(_D, "order list, page 50", (
        f'SELECT {_DJANGO_ORDER}, {_DJANGO_CUSTOMER} FROM "customer_order" INNER JOIN "customer" ON '
        '("customer_order"."customer_id" = "customer"."id") ORDER BY "customer_order"."id" DESC LIMIT 20 OFFSET 980'
    )),
    Query(_D, "orders with number of items", (
        f'SELECT {_DJANGO_ORDER}, COUNT("order_item"."id") AS "items" FROM "customer_order" LEFT OUTER JOIN '
        '"order_item" ON ("customer_order"."id" = "order_item"."order_id") GROUP BY "customer_order"."id" ORDER BY '
        '"customer_order"."id" DESC LIMIT 20'
    )),
    Query(_D, "customers with number of orders", (
        f'SELECT {_DJANGO_CUSTOMER}, COUNT("customer_order"."id") AS "orders" FROM "customer" LEFT OUTER JOIN '
        '"customer_order" ON ("customer"."id" = "customer_order"."customer_id") GROUP BY "customer"."id" ORDER BY '
        '"customer"."id" ASC LIMIT 20'
    )),
    Query(_D, "admin, newest first", (
        f'SELECT {_DJANGO_ORDER} FROM "customer_order" ORDER BY "customer_order"."placed_at" DESC, '
        '"customer_order"."id" DESC LIMIT 100'
    )),
    Query(_D, "number of orders", 'SELECT COUNT(*) AS "__count" FROM "customer_order"'),
    Query(
        _D, "one order", f'SELECT {_DJANGO_ORDER} FROM "customer_order" WHERE "customer_order"."id" = %s LIMIT 21',
        (77_123,),
    ),
    Query(_D, "items of some orders, prefetch_related", (
        f'SELECT {_DJANGO_ITEM} FROM "order_item" WHERE "order_item"."order_id" IN (%s, %s, %s, %s, %s, %s, %s, %s)'
    ), (149_993, 149_994, 149_995, 149_996, 149_997, 149_998, 149_999, 150_000)),
    Query(_D, "items with their products", (
        f'SELECT {_DJANGO_ITEM}, {_DJANGO_PRODUCT} FROM "order_item" INNER JOIN "product" ON '
        '("order_item"."product_id" = "product"."id") WHERE "order_item"."order_id" = %s'
    ), (77_123,)),
    Query(_D, "orders by a customer's address", (
        f'SELECT {_DJANGO_ORDER} FROM "customer_order" INNER JOIN "customer" ON ("customer_order"."customer_id" = '
        '"customer"."id") WHERE "customer"."email" = %s ORDER BY "customer_order"."placed_at" DESC'
    ), ("customer4711@example.com",)),
    Query(
        _D, "does a customer have orders",
        'SELECT 1 AS "a" FROM "customer_order" WHERE "customer_order"."customer_id" = %s LIMIT 1', (4711,),
    ),
    Query(_D, "customers with an order, Exists", (
        f'SELECT {_DJANGO_CUSTOMER} FROM "customer" WHERE EXISTS(SELECT 1 AS "a" FROM "customer_order" U0 WHERE '
        '(U0."customer_id" = ("customer"."id") AND U0."status" = %s) LIMIT 1) ORDER BY "customer"."id" ASC LIMIT 20'
    ), ("returned",)),
    Query(_D, "latest order of each customer, Subquery", (
        'SELECT "customer"."id", "customer"."email", (SELECT U0."placed_at" FROM "customer_order" U0 WHERE '
        'U0."customer_id" = ("customer"."id") ORDER BY U0."placed_at" DESC LIMIT 1) AS "latest" FROM "customer" ORDER '
        'BY "customer"."id" ASC LIMIT 20'
    )),
    Query(_D, "products of a category by slug", (
        f'SELECT {_DJANGO_PRODUCT} FROM "product" INNER JOIN "category" ON ("product"."category_id" = "category"."id") '
        'WHERE ("category"."slug" = %s AND "product"."is_published") ORDER BY "product"."name" ASC LIMIT 24'
    ), ("category-42",)),
)  # fmt: skip

_SQLALCHEMY = (
    Query(_S, "orders of a customer", (
        f"SELECT {_ALCHEMY_ORDER} FROM customer_order WHERE customer_order.customer_id = %s ORDER BY "
        "customer_order.placed_at DESC LIMIT %s"
    ), (4711, 10)),
    Query(_S, "joinedload in a subquery", (
        "SELECT anon_1.customer_order_id, anon_1.customer_order_total, order_item_1.id AS order_item_1_id, "
        f"order_item_1.quantity AS order_item_1_quantity FROM (SELECT {_ALCHEMY_ORDER} FROM customer_order ORDER BY "
        "customer_order.id DESC LIMIT %s) AS anon_1 LEFT OUTER JOIN order_item AS order_item_1 ON "
        "anon_1.customer_order_id = order_item_1.order_id ORDER BY anon_1.customer_order_id DESC"
    ), (20,)),
    Query(_S, "selectinload", (
        "SELECT order_item.order_id AS order_item_order_id, order_item.id AS order_item_id, order_item.price AS "
        "order_item_price FROM order_item WHERE order_item.order_id IN (%s, %s, %s, %s, %s)"
    ), (11, 12_000, 24_000, 77_000, 149_000)),
    Query(_S, "order list with two joins", (
        f"SELECT {_ALCHEMY_ORDER}, customer.email AS customer_email, product.name AS product_name FROM order_item JOIN "
        "customer_order ON customer_order.id = order_item.order_id JOIN customer ON customer.id = "
        "customer_order.customer_id JOIN product ON product.id = order_item.product_id ORDER BY order_item.id DESC "
        "LIMIT %s"
    ), (50,)),
    Query(_S, "count of a filtered query", (
        "SELECT count(*) AS count_1 FROM (SELECT customer_order.id AS customer_order_id FROM customer_order WHERE "
        "customer_order.customer_id = %s) AS anon_1"
    ), (4711,)),
    Query(_S, "keyset page", (
        f"SELECT {_ALCHEMY_ORDER} FROM customer_order WHERE customer_order.id < %s ORDER BY customer_order.id DESC "
        "LIMIT %s"
    ), (100_000, 20)),
    Query(_S, "outer join, rows without a match", (
        "SELECT product.id, product.name FROM product LEFT OUTER JOIN review ON review.product_id = product.id AND "
        "review.customer_id = %s WHERE product.category_id = %s AND review.id IS NULL ORDER BY product.id LIMIT %s"
    ), (4711, 42, 20)),
    Query(_S, "products that a customer bought", (
        "SELECT DISTINCT product.id, product.name FROM product JOIN order_item ON order_item.product_id = product.id "
        "JOIN customer_order ON customer_order.id = order_item.order_id WHERE customer_order.customer_id = %s ORDER BY "
        "product.id"
    ), (4711,)),
    Query(_S, "any() of a relation", (
        "SELECT customer.id AS customer_id, customer.email AS customer_email FROM customer WHERE EXISTS (SELECT 1 FROM "
        "customer_order WHERE customer.id = customer_order.customer_id AND customer_order.total > %s) ORDER BY "
        "customer.id DESC LIMIT %s"
    ), (900, 20)),
    Query(_S, "row_number over a customer's orders", (
        "SELECT anon_1.id, anon_1.total FROM (SELECT customer_order.id AS id, customer_order.total AS total, "
        "row_number() OVER (PARTITION BY customer_order.status ORDER BY customer_order.placed_at DESC) AS place FROM "
        "customer_order WHERE customer_order.customer_id = %s) AS anon_1 WHERE anon_1.place = 1"
    ), (4711,)),
    Query(_S, "orders of a week", (
        "SELECT count(customer_order.id) AS count_1, sum(customer_order.total) AS sum_1 FROM customer_order WHERE "
        "customer_order.placed_at >= %s AND customer_order.placed_at < %s"
    ), ("2025-03-03 00:00:00+00", "2025-03-10 00:00:00+00")),
    Query(_S, "best customers of a day", (
        "SELECT customer.id, customer.email, sum(customer_order.total) AS total FROM customer JOIN customer_order ON "
        "customer.id = customer_order.customer_id WHERE customer_order.placed_at >= %s AND customer_order.placed_at < "
        "%s GROUP BY customer.id, customer.email ORDER BY total DESC LIMIT %s"
    ), ("2025-03-03 00:00:00+00", "2025-03-04 00:00:00+00", 10)),
)  # fmt: skip

_PRISMA = (
    Query(_P, "findMany, newest", (
        f'SELECT {_PRISMA_ORDER} FROM "public"."customer_order" WHERE 1=1 ORDER BY "public"."customer_order"."id" DESC '
        'LIMIT %s OFFSET %s'
    ), (20, 0)),
    Query(_P, "findUnique", (
        f'SELECT {_PRISMA_ORDER} FROM "public"."customer_order" WHERE ("public"."customer_order"."id" = %s AND 1=1) '
        'LIMIT %s OFFSET %s'
    ), (77_123, 1, 0)),
    Query(_P, "findMany, by a relation's field", (
        f'SELECT {_PRISMA_ORDER} FROM "public"."customer_order" LEFT JOIN "public"."customer" AS "j0" ON ("j0"."id") = '
        '("public"."customer_order"."customer_id") WHERE ("j0"."email" = %s AND ("j0"."id" IS NOT NULL)) ORDER BY '
        '"public"."customer_order"."id" ASC OFFSET %s'
    ), ("customer4711@example.com", 0)),
    Query(_P, "include, one statement for each table", (
        'SELECT "public"."customer"."id", "public"."customer"."email" FROM "public"."customer" WHERE '
        '"public"."customer"."id" IN (%s,%s,%s,%s,%s,%s,%s,%s) OFFSET %s'
    ), (17, 4711, 815, 12_345, 999, 2, 14_000, 7777, 0)),
    Query(_P, "include, LATERAL joins", (
        'SELECT "t0"."id", "t0"."total", "customer_order_items"."__prisma_data__" AS "items" FROM '
        '"public"."customer_order" AS "t0" LEFT JOIN LATERAL (SELECT COALESCE(JSONB_AGG("__prisma_data__"), \'[]\') AS '
        '"__prisma_data__" FROM (SELECT "t3"."__prisma_data__" FROM (SELECT JSONB_BUILD_OBJECT(\'id\', "t2"."id", '
        '\'quantity\', "t2"."quantity") AS "__prisma_data__" FROM (SELECT "t1".* FROM "public"."order_item" AS "t1" '
        'WHERE "t0"."id" = "t1"."order_id") AS "t2") AS "t3") AS "t4") AS "customer_order_items" ON TRUE ORDER BY '
        '"t0"."id" DESC LIMIT %s'
    ), (20,)),
    Query(_P, "orderBy a relation's count", (
        'SELECT "public"."product"."id", "public"."product"."name" FROM "public"."product" LEFT JOIN (SELECT '
        '"public"."review"."product_id", COUNT(*) AS "orderby_aggregator" FROM "public"."review" WHERE 1=1 GROUP BY '
        '"public"."review"."product_id") AS "orderby_0" ON ("public"."product"."id" = "orderby_0"."product_id") WHERE '
        '"public"."product"."category_id" = %s ORDER BY COALESCE("orderby_0"."orderby_aggregator", 0) DESC LIMIT %s'
    ), (42, 200)),
    Query(_P, "some: orders with an expensive item", (
        f'SELECT {_PRISMA_ORDER} FROM "public"."customer_order" WHERE ("public"."customer_order"."id") IN (SELECT '
        '"t1"."order_id" FROM "public"."order_item" AS "t1" WHERE ("t1"."price" > %s AND "t1"."order_id" IS NOT '
        'NULL)) ORDER BY "public"."customer_order"."id" DESC LIMIT %s'
    ), (450, 20)),
    Query(_P, "none: products without a bad review", (
        'SELECT "public"."product"."id" FROM "public"."product" WHERE ("public"."product"."id") NOT IN (SELECT '
        '"t1"."product_id" FROM "public"."review" AS "t1" WHERE ("t1"."rating" = %s AND "t1"."product_id" IS NOT '
        'NULL)) ORDER BY "public"."product"."id" ASC LIMIT %s'
    ), (1, 20)),
    Query(_P, "_count of a relation", (
        'SELECT "public"."customer"."id", COALESCE("aggr_selection_0"."_aggr_count_orders", 0) AS "_aggr_count_orders" '
        'FROM "public"."customer" LEFT JOIN (SELECT "public"."customer_order"."customer_id", COUNT(*) AS '
        '"_aggr_count_orders" FROM "public"."customer_order" WHERE 1=1 GROUP BY '
        '"public"."customer_order"."customer_id") AS "aggr_selection_0" ON ("public"."customer"."id" = '
        '"aggr_selection_0"."customer_id") WHERE "public"."customer"."id" = %s LIMIT %s'
    ), (4711, 1)),
    Query(_P, "groupBy status", (
        'SELECT COUNT(*), "public"."customer_order"."status" FROM "public"."customer_order" WHERE '
        '"public"."customer_order"."customer_id" = %s GROUP BY "public"."customer_order"."status" OFFSET %s'
    ), (4711, 0)),
    Query(_P, "cursor page", (
        f'SELECT {_PRISMA_ORDER} FROM "public"."customer_order", (SELECT "public"."customer_order"."placed_at" AS '
        '"customer_order_placed_at_0" FROM "public"."customer_order" WHERE ("public"."customer_order"."id") = (%s)) '
        'AS "order_cmp" WHERE "public"."customer_order"."placed_at" <= "order_cmp"."customer_order_placed_at_0" ORDER '
        'BY "public"."customer_order"."placed_at" DESC LIMIT %s'
    ), (100_000, 20)),
    Query(_P, "contains, in one category", (
        'SELECT "public"."product"."id", "public"."product"."name" FROM "public"."product" WHERE '
        '("public"."product"."category_id" = %s AND "public"."product"."name"::text LIKE %s) ORDER BY '
        '"public"."product"."id" ASC OFFSET %s'
    ), (42, "%red%", 0)),
)  # fmt: skip

_RAILS = (
    Query(
        _R, "last", 'SELECT "customer_order".* FROM "customer_order" ORDER BY "customer_order"."id" DESC LIMIT %s',
        (1,),
    ),
    Query(_R, "joins and a page", (
        'SELECT "customer_order".* FROM "customer_order" INNER JOIN "customer" ON "customer"."id" = '
        '"customer_order"."customer_id" WHERE "customer"."country" = %s ORDER BY "customer_order"."id" DESC LIMIT %s '
        'OFFSET %s'
    ), ("DE", 25, 0)),
    Query(_R, "eager_load, distinct ids of a page", (
        'SELECT DISTINCT "customer_order"."id", "customer_order"."id" AS alias_0 FROM "customer_order" LEFT OUTER JOIN '
        '"order_item" ON "order_item"."order_id" = "customer_order"."id" ORDER BY "customer_order"."id" DESC LIMIT %s'
    ), (20,)),
    Query(_R, "has_many through", (
        'SELECT "product".* FROM "product" INNER JOIN "order_item" ON "product"."id" = "order_item"."product_id" WHERE '
        '"order_item"."order_id" = %s'
    ), (77_123,)),
    Query(_R, "where.missing", (
        'SELECT "customer".* FROM "customer" LEFT OUTER JOIN "customer_order" ON "customer_order"."customer_id" = '
        '"customer"."id" WHERE "customer_order"."id" IS NULL ORDER BY "customer"."id" ASC LIMIT %s'
    ), (5,)),
    Query(_R, "find_each", (
        'SELECT "customer_order".* FROM "customer_order" WHERE "customer_order"."id" > %s ORDER BY '
        '"customer_order"."id" ASC LIMIT %s'
    ), (50_000, 1000)),
    Query(_R, "exists?", (
        'SELECT 1 AS one FROM "customer" WHERE "customer"."email" = %s AND "customer"."id" != %s LIMIT %s'
    ), ("customer4711@example.com", 1, 1)),
    Query(_R, "open orders, newest first", (
        'SELECT "customer_order".* FROM "customer_order" WHERE "customer_order"."status" = %s ORDER BY '
        '"customer_order"."placed_at" DESC LIMIT %s'
    ), ("open", 50)),
    Query(_R, "group.count", (
        'SELECT COUNT(*) AS "count_all", "customer_order"."status" AS "customer_order_status" FROM "customer_order" '
        'GROUP BY "customer_order"."status"'
    )),
    Query(
        _R, "average rating of a product",
        'SELECT AVG("review"."rating") FROM "review" WHERE "review"."product_id" = %s', (815,),
    ),
    Query(
        _R, "or: either of two conditions",
        'SELECT "customer".* FROM "customer" WHERE ("customer"."email" = %s OR "customer"."id" = %s)',
        ("customer4711@example.com", 12),
    ),
    Query(_R, "best sold of a category", (
        'SELECT "product"."id", SUM("order_item"."quantity") AS sold FROM "product" INNER JOIN "order_item" ON '
        '"order_item"."product_id" = "product"."id" WHERE "product"."category_id" = %s GROUP BY "product"."id" ORDER '
        'BY sold DESC LIMIT %s'
    ), (42, 200)),
)  # fmt: skip

QUERIES = (*_DJANGO, *_SQLALCHEMY, *_PRISMA, *_RAILS)
