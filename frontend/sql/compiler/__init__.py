"""Generation of Python source code from plans."""
