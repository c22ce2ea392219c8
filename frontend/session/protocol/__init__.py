"""A session's handlers for PostgreSQL protocol messages."""
