"""A running replica: the loop that drives Raft, and the parts that propose, apply, read and compact."""
