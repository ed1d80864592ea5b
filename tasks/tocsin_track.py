"""Hooks of a Celery app, under the same name with tocsin, tocsin-client and tocsin-track.

This is a module because tocsin-track has a folder of this name: both can be installed, and Python prefers the folder.
"""

from tocsin_tasks import delay, track

__all__ = ["delay", "track"]
