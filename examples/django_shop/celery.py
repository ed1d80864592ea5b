"""Celery app of the shop. The last line is the only change for tocsin."""

from celery import Celery

import tocsin_track

app = Celery("django_shop")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.autodiscover_tasks()
tocsin_track.delay(app)
