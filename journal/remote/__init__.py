"""Connections of nodes that are not journal members: gateways and storage nodes."""
