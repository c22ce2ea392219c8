"""Parsing and planning for all sessions, with their caches."""
