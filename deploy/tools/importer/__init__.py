"""`boreal data import`: moves a running PostgreSQL database into Boreal. Start reading at `run.py`."""
