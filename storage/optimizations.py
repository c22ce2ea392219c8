"""One switch for each optimization, so that a test or an operator can take it out of the picture.

An optimization never changes a result. Each has a precondition, which the docstring of `Switches` states. The switches are
process-wide and are set once, before the node opens its storage view; forked workers inherit them. The module is in `storage/`
because that is the lowest package that has optimizations with switches.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(slots=True)
class Switches:
    """Which optimizations are in use.

    Attributes:
    """


ENABLED = Switches()
"""The switches of this process. Test an attribute where the optimization is chosen; do not copy it at import time."""
