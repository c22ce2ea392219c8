"""The build hook that records the commit, and puts the launcher at the top level of the wheel.

pyproject.toml cannot express the latter. In its `sources` table the entry for `deploy` would take precedence over one
for a folder inside `deploy`, and its `force-include` table would also copy the launcher into editable installs.
"""

import runpy
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class LauncherHook(BuildHookInterface):
    """Adds the commit to the sdist and the wheel, and deploy/tools/launcher/boreal to the wheel as `boreal`."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Include both, unless this is an editable install, which finds them in the checkout."""
        self._temporary = tempfile.TemporaryDirectory()
        if version == "editable":
            return
        if self.target_name == "wheel":
            build_data["force_include"]["deploy/tools/launcher/boreal"] = "boreal"
        deploy = runpy.run_path(f"{self.root}/deploy/__init__.py")  # the sources are not on sys.path
        if not Path(self.root, deploy["COMMIT_FILE"]).exists():
            recorded = Path(self._temporary.name, "commit")
            recorded.write_text(deploy["commit_record"]())
            build_data["force_include"][str(recorded)] = deploy["COMMIT_FILE"]

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        """Remove the temporary file."""
        self._temporary.cleanup()
