"""The bytecode budgets: a measure of speed that does not depend on the machine or its load."""
