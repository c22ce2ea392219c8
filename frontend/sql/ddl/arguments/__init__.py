"""Checks of the options and names that several kinds of DDL accept."""
