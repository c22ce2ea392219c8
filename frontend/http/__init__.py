"""The HTTP listener: health, metrics, the change stream and webhooks."""
