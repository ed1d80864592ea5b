"""Stored form of a workflow: its events, their data, and the rules under which they were recorded."""
