"""Run the `boreal` command as `python -m deploy.cli`, which works in the source tree of every build."""

from deploy.tools.cli.main import main

main()
