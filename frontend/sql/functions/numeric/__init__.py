"""Operators, functions and formatting of numbers."""
