"""Celery app of the shop."""

from celery import Celery

import tocsin_tasks

app = Celery("full_shop")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.autodiscover_tasks()
tocsin_tasks.track(app)
tocsin_tasks.delay(app, after=0)
