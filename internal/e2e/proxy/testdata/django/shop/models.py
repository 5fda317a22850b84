from django.db import models


class Order(models.Model):
    item = models.TextField()
    placed = models.DateTimeField(auto_now_add=True)
    delivery = models.DurationField(null=True)
