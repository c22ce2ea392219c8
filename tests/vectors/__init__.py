"""Tests of the indexes of pgvector (`frontend.vectors`)."""
