"""Views of the shop, with ordinary calls of Celery, and a workflow for returns."""

from django.http import HttpRequest, JsonResponse
from django.urls import path

from django_shop import app, tasks
from django_shop.models import Order
from django_shop.returns import return_order
from tocsin.client import Client, RefusedError

DAY = 86_400
client = Client()


def place_order(request: HttpRequest) -> JsonResponse:
    order = Order.objects.create(email=request.POST["email"])
    tasks.remind.apply_async([order.pk], countdown=DAY, task_id=f"remind-{order.pk}")
    return JsonResponse({"order": order.pk})


def pay(request: HttpRequest, order_id: int) -> JsonResponse:
    Order.objects.filter(pk=order_id).update(is_paid=True)
    app.control.revoke(f"remind-{order_id}")
    return JsonResponse({})


def announce_return(request: HttpRequest, order_id: int) -> JsonResponse:
    client.start_workflow(return_order, order_id, id=f"return-{order_id}", if_running="use")
    return JsonResponse({})


def receive_parcel(request: HttpRequest, order_id: int) -> JsonResponse:
    try:
        client.signal_workflow(f"return-{order_id}", "parcel_arrived")
    except RefusedError as error:
        if error.code not in ("not_found", "workflow_ended"):
            raise
        return JsonResponse({"error": "the order has no open return"}, status=409)
    return JsonResponse({})


urlpatterns = [
    path("orders", place_order),
    path("orders/<int:order_id>/payment", pay),
    path("orders/<int:order_id>/return", announce_return),
    path("orders/<int:order_id>/parcel", receive_parcel),
]
