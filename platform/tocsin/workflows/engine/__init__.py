"""Execution of one workflow, without input and output: decisions, replay, messages and repair."""
