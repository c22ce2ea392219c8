"""The gateway: the PostgreSQL protocol, the SQL engine, sessions, change streams and HTTP."""
