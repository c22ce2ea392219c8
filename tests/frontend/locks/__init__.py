"""Tests of `frontend.locks`."""
