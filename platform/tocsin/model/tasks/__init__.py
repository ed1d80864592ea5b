"""Kinds of tasks: the fields of each kind, and the table of their differences."""
