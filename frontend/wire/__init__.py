"""The PostgreSQL wire protocol: listener, startup, TLS and connections."""
