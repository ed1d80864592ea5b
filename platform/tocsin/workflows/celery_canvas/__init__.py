"""Execution of Celery signatures and canvases in workflows; `tocsin.workflows.canvas` is the public part."""
