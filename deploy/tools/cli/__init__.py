"""The `boreal` command."""
