"""Run `boreal` as if it had another version of ICU. Use it as `Server.module`."""

from __future__ import annotations

from deploy.tools.cli.main import main
from frontend.types.character_types import icu

if __name__ == "__main__":
    icu().ICU_VERSION = "1.0"
    main()
