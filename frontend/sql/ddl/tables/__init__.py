"""DDL for tables and views, and for their indexes, policies and statistics."""
