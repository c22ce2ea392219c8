"""Aurora DSQL's refusals and limits, for the profile `dsql-strict`: the rules and the code that applies them."""
