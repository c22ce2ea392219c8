"""The records that describe tables, types, roles and databases, and their versions over time."""
