"""Backups: journal events archived in segments, plus occasional base snapshots of the tables. See deploy/DESIGN.md."""
