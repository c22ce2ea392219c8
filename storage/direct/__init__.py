"""Reads of a storage view by the other processes of its host."""
