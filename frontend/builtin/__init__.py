"""Tables of PostgreSQL's built-in objects, and the registry of those that Boreal implements."""
