"""Tests of the views and the workflow of a return, for `manage.py test` and pytest-django. They need no service."""

from django.test import TestCase

from django_shop.models import Order
from tocsin.testing import Environment


class ReturnTests(TestCase):
    def setUp(self) -> None:
        self.tocsin = self.enterContext(Environment())
        self.order = Order.objects.create(email="ada@example.com", is_paid=True)
        self.client.post(f"/orders/{self.order.pk}/return")

    def test_parcel_in_time_is_refunded(self) -> None:
        self.tocsin.advance("13d")
        self.client.post(f"/orders/{self.order.pk}/parcel")
        assert self.tocsin.client.workflow(f"return-{self.order.pk}").result() == "refunded"
        assert Order.objects.get().is_refunded

    def test_late_parcel_is_refused(self) -> None:
        self.tocsin.advance("15d")
        assert self.client.post(f"/orders/{self.order.pk}/parcel").status_code == 409
        assert not Order.objects.get().is_refunded
