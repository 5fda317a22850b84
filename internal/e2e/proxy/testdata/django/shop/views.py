from datetime import timedelta

from django.db import transaction
from django.http import JsonResponse
from django.urls import path

from .models import Order


def order(request):
    with transaction.atomic():
        placed = Order.objects.create(item=request.POST["item"], delivery=timedelta(days=2))
    request.session["last"] = placed.pk
    stored = next(Order.objects.filter(pk=placed.pk).iterator())
    return JsonResponse({"same": (stored.item, stored.placed, stored.delivery) == (placed.item, placed.placed, placed.delivery)})


urlpatterns = [path("order", order)]
