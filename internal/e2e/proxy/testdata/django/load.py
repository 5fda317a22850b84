"""Places orders from several threads until standard input closes, and prints how many."""
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from django.test import Client

running = True


def shop():
    client, count = Client(), 0
    while running:
        assert client.post("/order", {"item": "thé"}).json()["same"]
        count += 1
        time.sleep(0.02)
    return count


def main():
    global running
    with ThreadPoolExecutor() as pool:
        shoppers = [pool.submit(shop) for _ in range(4)]
        sys.stdin.read()
        running = False
        print(sum(s.result() for s in shoppers))
