"""The grammar of each statement family, as functions over a `Parser`. See `STATEMENTS` in productions.py."""
