"""The logical and physical plan nodes that the binder, planner and compiler share."""
