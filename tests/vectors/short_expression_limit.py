"""A node that soon gives up on the expression of a vector index. It takes the arguments of `boreal`."""

from __future__ import annotations

from tests.tiny_thresholds import replace_constants
from tests.vectors import unchecked_expressions

if __name__ == "__main__":
    replace_constants({"frontend.vectors.store": {"EXPRESSION_SECONDS_MAX": 1.0}})
    unchecked_expressions.run()
