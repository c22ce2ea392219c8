"""Data that is not journaled: temporary tables, and the spilled writes of large transactions."""
