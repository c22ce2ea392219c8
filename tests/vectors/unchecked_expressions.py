"""A node whose writers do not evaluate the expressions of vector indexes. It takes the arguments of `boreal`.

It thus stores rows for which an expression fails or never ends, like those in the data directories of older builds.
"""

from __future__ import annotations

from unittest.mock import patch

from deploy.tools.cli.main import main


def run() -> None:
    """Run the command line."""
    with patch("frontend.sql.compiler.row_writer._WriterSource._evaluate"):
        main()


if __name__ == "__main__":
    run()
