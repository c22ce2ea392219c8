"""The frontend: the PostgreSQL protocol, the SQL engine, sessions, change streams and HTTP."""
