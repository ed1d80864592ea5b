"""Django shop that uses beat, delayed tasks, workflows and canvas together. SHOP_RELEASE selects its release."""

from full_shop.celery import app

__all__ = ["app"]
