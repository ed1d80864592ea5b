"""View that stores an order and starts its saga in one transaction."""

from django.db import connection, transaction
from django.http import HttpRequest, JsonResponse
from django.shortcuts import get_object_or_404
from django.urls import path
from django.views.decorators.http import require_POST

import tocsin
from order_saga.models import Order, Product
from order_saga.saga import fulfil

client = tocsin.Client()


@require_POST
@transaction.atomic
def place_order(request: HttpRequest) -> JsonResponse:
    product = get_object_or_404(Product, name=request.POST.get("product"))
    order = Order.objects.create(product=product, address=request.POST.get("address", ""))
    workflow_id = f"order-{order.id}"
    client.start_workflow(fulfil.with_args(order.id), id=workflow_id, in_transaction=connection)
    return JsonResponse({"workflow": workflow_id}, status=201)


urlpatterns = [path("orders", place_order)]
