"""The price list."""

from __future__ import annotations

from typing import Annotated

import msgspec

GIGABYTE = 1 << 30

_Amount = Annotated[float, msgspec.Meta(ge=0, le=1e12)]


class Prices(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A price list, with a free tier for each account and month. The defaults are Aurora DSQL's in us-east-1."""

    currency: Annotated[str, msgspec.Meta(max_length=20)] = "USD"
    million_dpus: _Amount = 8.0
    gigabyte_month: _Amount = 0.33
    free_dpus: _Amount = 100_000.0
    free_gigabyte_months: _Amount = 1.0
