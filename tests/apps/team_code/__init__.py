"""Code of two teams whose Celery apps share the broker of tocsin."""
