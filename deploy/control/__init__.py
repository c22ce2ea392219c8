"""The control plane: many clusters on one host (`service`), and many hosts as one service (`fleet`)."""
