"""Metrics, status reports, alerting rules and the dashboard."""
