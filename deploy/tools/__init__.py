"""The programs that users run: the `boreal` command, the importer, the MCP server and the installed package."""
