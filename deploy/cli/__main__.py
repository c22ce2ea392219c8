"""Run the `boreal` command as `python -m deploy.cli`."""

from deploy.cli.main import main

main()
