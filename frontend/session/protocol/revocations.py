"""Termination of sessions whose token has been revoked, or whose login the cluster's policy now denies.

As in PostgreSQL, ALTER ROLE does not end a session that has logged in with a password.
"""

from __future__ import annotations

import math
import time
from functools import cache
from typing import TYPE_CHECKING

from frontend.access.audit import note
from frontend.wire.auth.admission import CheckFailed, credential_revoked

if TYPE_CHECKING:
    from frontend.wire.listener import Listener
    from storage.view import StorageView

UNCHECKED_SECONDS_MAX = 30
"""VALID UNTIL takes effect without any change."""
FAILING_SECONDS_MAX = 10
"""How long sessions continue while the access keys or the policy cannot be read."""


class Revocations:
    """Checks the logins of a listener's sessions again, but only after a change, because a check reads files."""

    def __init__(self, listener: Listener, view: StorageView) -> None:
        self._listener = listener
        self._view = view
        self._files: object = None
        self._checked: list[object] = []
        self._failing_since = math.inf

    def have_files_changed(self) -> bool:
        """Check whether the access keys or the policy have changed since the last complete `poll`."""
        return self._files != self._files_version()

    def _files_version(self) -> object:
        iam = self._listener.admission.access.iam
        return iam.files_version() if iam is not None else None

    def poll(self) -> None:
        """End the sessions whose login would now be refused for any reason but the expiry of its token."""
        admission, self._files = self._listener.admission, self._files_version()
        inputs = self._files, self._view.catalogs, admission.access, time.monotonic() // UNCHECKED_SECONDS_MAX
        if self._checked == [inputs, inputs]:  # The first check may have run while several files were being replaced.
            return
        self._checked = [*self._checked[-1:], inputs]
        refusal_of = cache(admission.session_checker())
        for connection in list(self._listener.connections):
            startup = connection.startup
            if isinstance(refusal := startup.iam and refusal_of(startup.iam), CheckFailed):
                self._failing_since = min(self._failing_since, time.monotonic())
                if time.monotonic() < self._failing_since + FAILING_SECONDS_MAX:
                    self._files, self._checked = None, []
                    return
            if refusal or (startup.authentication == "token" and startup.is_revoked()):
                note("session revoked", role=startup.user, process=startup.process_id, principal=startup.principal)
                connection.terminate(credential_revoked())
        self._failing_since = math.inf
