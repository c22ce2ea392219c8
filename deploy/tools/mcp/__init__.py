"""`boreal mcp`: a Model Context Protocol server that gives AI agents tools for one database. See DESIGN.md."""
