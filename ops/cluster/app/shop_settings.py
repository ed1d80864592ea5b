"""Django settings of the developer's project."""

SECRET_KEY = "for-the-test-only"
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "HOST": "postgres",
        "NAME": "postgres",
        "USER": "tocsin",
        "PASSWORD": "tocsin",
    }
}
CELERY_BROKER_URL = "amqp://localhost"  # the cluster replaces the broker
CELERY_BEAT_SCHEDULE = {"count": {"task": "shop.count", "schedule": 5.0}}
