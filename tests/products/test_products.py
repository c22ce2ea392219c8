"""Every product in `PRODUCTS` runs unmodified against its own node.

These tests are part of `make release-check` because they install the products first.
"""

from __future__ import annotations

import shutil

import pytest

from tests.products.products import PRODUCTS, Product, try_out
from tests.server import Server


@pytest.mark.release
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("product", PRODUCTS, ids=lambda product: product.name)
def test_product(product: Product) -> None:
    if not product.is_python and shutil.which("npm") is None:
        pytest.skip("needs Node.js with npm")
    if product.name == "liquibase" and shutil.which("java") is None:
        pytest.skip("needs Java")
    if product.on_path and shutil.which(product.on_path) is None:
        pytest.skip(f"needs {product.on_path}")
    with Server(locale="") as boreal:
        outcome = try_out(product, boreal.port, boreal.http_port)
    assert outcome.right, outcome.output
