"""What a running expression can ask of its session, and where it may be interrupted."""
