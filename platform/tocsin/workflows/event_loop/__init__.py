"""Deterministic asyncio loop in which the code of a workflow runs."""
