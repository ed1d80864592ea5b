"""Settings of the shop. The schedule is the one that celery beat has used."""

import os

SECRET_KEY = "only for the example"
ALLOWED_HOSTS = ["localhost"]
INSTALLED_APPS = ["django_shop"]
ROOT_URLCONF = "django_shop.views"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
DATABASES = {
    "default": {"ENGINE": "django.db.backends.sqlite3", "NAME": os.getenv("SHOP_DATABASE", "shop.sqlite3")}
}
TIME_ZONE = "UTC"

CELERY_BROKER_URL = os.getenv("SHOP_BROKER", "memory://")
CELERY_BEAT_SCHEDULE = {"count-orders": {"task": "django_shop.tasks.count_orders", "schedule": 2}}
