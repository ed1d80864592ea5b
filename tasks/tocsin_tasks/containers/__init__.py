"""Containers of jobs on one Docker engine per worker process.

A container is named after its run, so the engine itself refuses a second one for the same run, whichever attempt asks
for it and however late. docs/reference/container-tasks.md has the life of a container. The modules, starting at the
engine:
`engine`, `spec`, `placement`, `images`, `ending`, `watch`, `janitor`, `runner`.
"""
