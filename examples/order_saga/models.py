"""Products, orders, and the payments and refunds of orders."""

from django.db import models


class Product(models.Model):
    name = models.TextField(primary_key=True)
    cents = models.IntegerField()
    stock = models.IntegerField()


class Order(models.Model):
    product = models.ForeignKey(Product, models.PROTECT)
    address = models.TextField()
    status = models.TextField(default="placed")


class Payment(models.Model):
    order = models.ForeignKey(Order, models.PROTECT)
    cents = models.IntegerField()  # negative for a refund
