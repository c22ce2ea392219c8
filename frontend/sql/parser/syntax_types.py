"""Temporary alias of `frontend.sql.parser.ast`."""

from frontend.sql.parser.ast import *  # noqa: F403
