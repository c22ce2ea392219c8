"""A node of `tests.long_timeouts` that has no link to the SQL nodes of other regions, as during a partition.

Locks then do not reach other regions, so tests can check that COMMIT alone rejects what the locks would prevent.
"""

from __future__ import annotations

from unittest.mock import patch

from deploy.tools.cli.main import main
from frontend.services.region import Region
from tests.long_timeouts import TIMEOUTS
from tests.tiny_thresholds import replace_constants

if __name__ == "__main__":
    replace_constants(TIMEOUTS)
    with patch.object(Region, "_connect_distant", lambda *_: set()):
        main()
