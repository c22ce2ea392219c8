"""Client authentication: pg_hba.conf, SCRAM, tokens and login throttling."""
