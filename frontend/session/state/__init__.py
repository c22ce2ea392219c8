"""The components that hold the state of a session. `client.py` wires them together."""
