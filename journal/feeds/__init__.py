"""Delivery of events to local subscribers and to members that must catch up."""
