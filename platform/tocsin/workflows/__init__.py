"""Durable workflows: asyncio functions that continue after their process has ended. See docs/guides/workflows.md.

The modules of this folder are what applications use. The subfolders are internal.
"""
