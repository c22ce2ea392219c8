"""The SQL engine, from text to compiled plans, and DDL."""
