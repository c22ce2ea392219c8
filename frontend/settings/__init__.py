"""Session parameters (SET and SHOW)."""
