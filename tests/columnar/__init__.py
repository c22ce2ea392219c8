"""Tests of analytical queries over columns (`frontend.columnar`)."""
