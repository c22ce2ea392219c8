"""Termination of sessions whose token has been revoked, or whose login the cluster's policy now denies.

As in PostgreSQL, ALTER ROLE does not end a session that has logged in with a password.
"""

from __future__ import annotations

import time
from functools import cache
from typing import TYPE_CHECKING

from frontend.access.audit import note
from frontend.wire.auth.admission import credential_revoked

if TYPE_CHECKING:
    from frontend.wire.listener import Listener
    from storage.view import StorageView

UNCHECKED_SECONDS_MAX = 30
"""VALID UNTIL takes effect without any change."""


class Revocations:
    """Checks the logins of a listener's sessions again, but only after a change, because a check reads files."""

    def __init__(self, listener: Listener, view: StorageView) -> None:
        self._listener = listener
        self._view = view
        self._files: object = None
        self._checked: list[object] = []

    def have_files_changed(self) -> bool:
        """Check whether the access keys or the policy have changed since the last `poll`."""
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
        is_refused = cache(admission.session_checker())
        for connection in list(self._listener.connections):
            startup = connection.startup
            if is_refused(startup.iam) if startup.iam else startup.authentication == "token" and startup.is_revoked():
                note("session revoked", role=startup.user, process=startup.process_id, principal=startup.principal)
                connection.terminate(credential_revoked())
