"""Deterministic simulation of whole clusters in one process and thread, driven by a seed. See DESIGN.md here."""
