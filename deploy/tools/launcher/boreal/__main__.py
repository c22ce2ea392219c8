"""The entry point of the `boreal` script and of `python -m boreal`."""

import sys
from pathlib import Path


def main() -> None:
    """Put the server's packages first on `sys.path`, run the command line, and exit with its status."""
    here = Path(__file__).absolute().parent
    server = here / "_server"
    if not server.is_dir():  # an editable install: this is deploy/tools/launcher/boreal in a checkout
        server = here.parents[3]
    sys.path.insert(0, str(server))
    try:
        from deploy.tools.cli.main import main as command
    except KeyboardInterrupt:  # click handles Ctrl-C from here on
        sys.exit(130)

    command(prog_name="boreal")


if __name__ == "__main__":
    main()
