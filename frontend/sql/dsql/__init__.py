"""Aurora DSQL's refusals and limits, for the profile `dsql-strict`: the table of rules, and the code that applies it."""
