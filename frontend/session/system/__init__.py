"""The data that a session supplies to system views and administrative functions."""
