"""Conversion of SQL text to syntax trees."""
