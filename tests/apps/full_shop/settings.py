"""Settings of the shop. Each release changes one periodic task, and has another one of its own."""

import os
from urllib.parse import urlsplit

RELEASE, _database = os.environ["SHOP_RELEASE"], urlsplit(os.environ["SHOP_DATABASE"])
SECRET_KEY = "only for tests"
INSTALLED_APPS = ["django_celery_beat", "full_shop"]
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql", "NAME": _database.path[1:], "HOST": _database.hostname,
        "PORT": _database.port, "USER": _database.username, "PASSWORD": _database.password,
    }
}  # fmt: skip
CELERY_BROKER_URL = os.environ["TOCSIN_BROKER_URL"]
CELERY_RESULT_EXPIRES = None
CELERY_TASK_DEFAULT_QUEUE = "default"
CELERY_TASK_ROUTES = {"full_shop.tasks.invoice": {"queue": "billing"}}
CELERY_BEAT_SCHEDULE = {
    "invoices": {"task": "full_shop.tasks.invoice", "schedule": 1, "args": [f"invoices-{RELEASE}"]},
    f"report-{RELEASE}": {"task": "full_shop.tasks.note", "schedule": 1, "args": [f"report-{RELEASE}"]},
}
