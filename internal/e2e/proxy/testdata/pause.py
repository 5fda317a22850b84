"""pause.py DSN CLIENTS commits rows. It answers each input line with the longest pause since the last, in ms, and the errors."""
import sys
import threading
import time

import psycopg2

dsn, clients = sys.argv[1], int(sys.argv[2])
committed, longest, errors = [0.0] * clients, 0.0, 0


def write(client):
    global longest, errors
    conn = None
    while True:
        try:
            conn = conn or psycopg2.connect(dsn)
            conn.cursor().execute("INSERT INTO t DEFAULT VALUES")
            conn.commit()
            now = time.monotonic()
            longest, committed[client] = max(longest, now - committed[client]), now
            time.sleep(0.002 * clients)
        except psycopg2.Error:
            conn, errors = None, errors + 1
            time.sleep(0.01)


for client in range(clients):
    threading.Thread(target=write, args=(client,), daemon=True).start()
for _ in sys.stdin:
    asked = time.monotonic()
    while min(committed) < asked:
        time.sleep(0.01)
    print(longest * 1000, errors, flush=True)
    longest, errors = 0.0, 0
