"""Model of the table `shop_orders`, which the test creates."""

from django.db import models


class Order(models.Model):
    id = models.AutoField(primary_key=True)

    class Meta:
        db_table = "shop_orders"
