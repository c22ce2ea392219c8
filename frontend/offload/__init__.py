"""Keeping long statements from blocking other sessions: tasks, preemption and forked workers."""
