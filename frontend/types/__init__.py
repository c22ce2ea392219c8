"""PostgreSQL's data types: their values, text and binary formats, and casts."""
