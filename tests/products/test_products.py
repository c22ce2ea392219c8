"""Every product in `PRODUCTS` runs unmodified against its own node.

These tests are part of `make release-check` because they install the products first.
"""

from __future__ import annotations

import pytest

from tests.products.products import PRODUCTS, Product, missing_program, try_out
from tests.server import Server


@pytest.mark.release
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("product", PRODUCTS, ids=lambda product: product.name)
def test_product(product: Product) -> None:
    if missing := missing_program(product):
        pytest.skip(f"needs {missing}")
    with Server(locale="") as boreal:
        outcome = try_out(product, boreal.port, boreal.http_port)
    assert outcome.right, outcome.output
