"""The path of a commit request to the Raft log: queueing, group commit and transaction IDs."""
