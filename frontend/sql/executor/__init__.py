"""Runtime library of compiled plans: helpers that generated code calls because they are not worth generating."""
