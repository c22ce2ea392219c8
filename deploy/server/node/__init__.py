"""The composition root, which starts and stops the parts of a node."""
