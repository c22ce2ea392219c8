"""Privileges, role memberships, ACLs and the audit log."""
