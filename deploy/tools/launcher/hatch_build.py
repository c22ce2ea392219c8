"""The build hook that puts the launcher at the top level of the wheel.

pyproject.toml cannot express this. In its `sources` table the entry for `deploy` would take precedence over one for a
folder inside `deploy`, and its `force-include` table would also copy the launcher into editable installs.
"""

from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class LauncherHook(BuildHookInterface):
    """Adds deploy/tools/launcher/boreal to the wheel as the package `boreal`."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Include the launcher, unless this is an editable install, which imports it from the checkout."""
        if version != "editable":
            build_data["force_include"]["deploy/tools/launcher/boreal"] = "boreal"
