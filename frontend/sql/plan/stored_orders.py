"""The types whose stored values a storage node can compare (`storage.pushdown`), and the order of each."""

from __future__ import annotations

from frontend.types import oids
from storage.pushdown import Order

_PLAIN_TYPES = (
    oids.INT2, oids.INT4, oids.INT8, oids.OID, oids.BOOL, oids.DATE, oids.TIME, oids.TIMESTAMP, oids.TIMESTAMPTZ,
    oids.TEXT, oids.VARCHAR, oids.NAME, oids.UUID, oids.BYTEA,
)  # fmt: skip
STORED_ORDERS: dict[int, Order] = {
    **dict.fromkeys(_PLAIN_TYPES, "plain"),
    oids.FLOAT4: "float",
    oids.FLOAT8: "float",
    oids.NUMERIC: "numeric",
    oids.BPCHAR: "padded",
}
