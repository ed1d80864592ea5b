"""Orders, and the reports that a periodic task writes."""

from django.db import models


class Order(models.Model):
    email = models.EmailField()
    is_paid = models.BooleanField(default=False)
    is_reminded = models.BooleanField(default=False)
    is_refunded = models.BooleanField(default=False)


class Report(models.Model):
    unpaid_orders = models.IntegerField()
