from django.test import TransactionTestCase


class OrderTest(TransactionTestCase):
    def test_order(self):
        self.assertTrue(self.client.post("/order", {"item": "tea"}).json()["same"])
