"""A simulated operating system, on which unchanged Python programs run in one thread and in virtual time."""
