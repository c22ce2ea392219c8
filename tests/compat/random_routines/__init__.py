"""Random routines and triggers that read and write the calling statement's table, judged by PostgreSQL."""
