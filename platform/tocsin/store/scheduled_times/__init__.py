"""Scheduled times of jobs as users ask for them: the calendar, and what happened at each time."""
