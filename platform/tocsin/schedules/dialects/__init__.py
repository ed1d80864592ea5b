"""Schedules in the syntax of other schedulers.

`translation` accepts a schedule that names its `dialect`: Quartz, EventBridge, Jenkins or systemd. Without that key,
their common spellings, those of Celery and crontabs with a zone prefix become errors whose `fix` contains the same
schedule in tocsin's syntax.

Weakness: schedules without a counterpart (sun events, the nearest working day, a list of years) are reported, not
translated.
"""
