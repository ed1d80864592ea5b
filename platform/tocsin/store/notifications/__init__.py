"""Notifications: events of jobs, grouped by cause and channel until their messages are sent."""
