"""Workflows in memory on a simulated clock; `tocsin.workflows.testing` is the public part."""
