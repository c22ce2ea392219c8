"""Makes a client's Python resolve the endpoints of `boreal serve` to PGHOSTADDR, as libpq does.

`boreal service run` puts this folder on PYTHONPATH, so any Python 3 may run the file, without Boreal's packages.
"""

from __future__ import annotations

import importlib.machinery
import importlib.util
import os
import re
import socket
import sys
from typing import Any

_DOMAIN = os.environ.get("CLUSTER_ZONE", "").split(".", 2)[-1]
_ENDPOINT = re.compile(rf"[^.]+\.dsql\.[^.]+\.{re.escape(_DOMAIN)}", re.IGNORECASE)
_system_getaddrinfo = socket.getaddrinfo


def _getaddrinfo(host: Any, *arguments: Any, **options: Any) -> Any:
    if isinstance(host, str) and _ENDPOINT.fullmatch(host):
        host = os.environ.get("PGHOSTADDR", host)
    return _system_getaddrinfo(host, *arguments, **options)


def _run_hidden_module() -> None:
    """Run the next `sitecustomize` on the path, because Python imports only the first."""
    later = sys.path[sys.path.index(os.path.dirname(__file__)) + 1 :]
    spec = importlib.machinery.PathFinder.find_spec(__name__, later)
    if spec is not None and spec.loader is not None:
        spec.loader.exec_module(importlib.util.module_from_spec(spec))


if __name__ == "sitecustomize":
    socket.getaddrinfo = _getaddrinfo
    _run_hidden_module()
