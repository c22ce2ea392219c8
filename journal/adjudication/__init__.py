"""The deterministic conflict check that turns proposals into events or rejects them."""
