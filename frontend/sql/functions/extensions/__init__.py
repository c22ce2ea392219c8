"""The functions of the built-in extensions."""
