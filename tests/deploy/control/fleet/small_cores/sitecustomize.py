"""Makes the nodes of a service take a quarter of a core for all that they can use. Put this folder on PYTHONPATH.

A cluster grows only if its nodes get most of a core each, which a small or busy machine cannot give them.
"""

import sys

if __name__ == "sitecustomize" and any("service.fork_server" in each for each in sys.orig_argv):
    from deploy.control.service import node_load

    node_load.CORES_MAX = 0.25
