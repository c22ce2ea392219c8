"""One client session. docs/internals/statement-execution.md describes how it runs statements."""
