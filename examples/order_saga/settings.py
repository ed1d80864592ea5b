"""Settings of the shop. Its database is that of TOCSIN_OUTBOX_URL."""

import os

from psycopg.conninfo import conninfo_to_dict

_DATABASE = conninfo_to_dict(os.environ["TOCSIN_OUTBOX_URL"])
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": _DATABASE.pop("dbname"),
        "OPTIONS": _DATABASE,
    }
}
INSTALLED_APPS = ["order_saga"]
ROOT_URLCONF = "order_saga.views"
ALLOWED_HOSTS = ["localhost", "127.0.0.1"]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
SECRET_KEY = "only for this example"
