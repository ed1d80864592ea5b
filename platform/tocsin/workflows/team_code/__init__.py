"""Modules of a team: their import, their digests, and the checks for nondeterministic code."""
