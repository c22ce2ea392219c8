"""Boreal, a distributed SQL database that speaks the PostgreSQL protocol.

Boreal is a server: start it with the `boreal` command or `python -m boreal`, and connect with any PostgreSQL driver.
The only Python API is `boreal.testing`, which starts temporary nodes for tests.

The server consists of the packages `journal`, `storage`, `frontend` and `deploy`. Many projects have packages with
these names, so the wheel installs them in the directory `boreal/_server`, which is not on `sys.path`. Only the command
(`boreal.__main__`) adds it, in its own process.
"""
