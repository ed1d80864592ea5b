"""Settings with persistent connections, and a logging configuration that disables existing loggers."""

import os

from psycopg.conninfo import conninfo_to_dict

_DATABASE = conninfo_to_dict(os.environ.get("SHOP_DATABASE", "dbname=unused"))
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": _DATABASE.pop("dbname"),
        "CONN_MAX_AGE": None,
        "OPTIONS": {**_DATABASE, "application_name": "django_shop"},
    }
}
INSTALLED_APPS = ["workflows.django_shop"]
LOGGING = {"version": 1}
