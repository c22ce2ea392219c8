"""The replicated log of committed transactions: Raft, conflict checks, the event log and its feeds."""
