"""Commands and functions: tasks that are child processes of the worker."""
