"""Tables of the shop and of tocsin, and a product to order."""

from django.db import migrations, models

from tocsin.transactions import SCHEMA


class Migration(migrations.Migration):
    initial = True
    operations = (
        migrations.RunSQL(SCHEMA, "DROP TABLE tocsin_steps, tocsin_outbox"),
        migrations.CreateModel(
            "Product",
            [
                ("name", models.TextField(primary_key=True, serialize=False)),
                ("cents", models.IntegerField()),
                ("stock", models.IntegerField()),
            ],
        ),
        migrations.CreateModel(
            "Order",
            [
                (
                    "id",
                    models.BigAutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                ("product", models.ForeignKey("order_saga.product", models.PROTECT)),
                ("address", models.TextField()),
                ("status", models.TextField(default="placed")),
            ],
        ),
        migrations.CreateModel(
            "Payment",
            [
                (
                    "id",
                    models.BigAutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                ("order", models.ForeignKey("order_saga.order", models.PROTECT)),
                ("cents", models.IntegerField()),
            ],
        ),
        migrations.RunSQL("INSERT INTO order_saga_product VALUES ('tea', 450, 10)", migrations.RunSQL.noop),
    )
