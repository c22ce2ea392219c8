"""GRANT, REVOKE and default privileges."""
