"""The files of the journal: the Raft log, the event log, and their segments and indexes."""
