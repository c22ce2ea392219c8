"""A transaction in progress: its snapshot, write buffer, row locks and commit errors."""
