"""Worker processes, with which one node serves its PostgreSQL port from several cores. Start at `supervisor`."""
