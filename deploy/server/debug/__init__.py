"""The diagnostics needed to troubleshoot a node or a host remotely: the parts of bundles, and a copy of the log."""
