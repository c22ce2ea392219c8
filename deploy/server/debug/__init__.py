"""`boreal node debug bundle`: collects the diagnostics needed to troubleshoot a node remotely."""
