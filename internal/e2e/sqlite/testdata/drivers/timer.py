"""Each line of the input is a count and SQL. It runs that so many times on one connection, and prints the seconds."""
import sqlite3
import sys
import time

db = sqlite3.connect(sys.argv[1], isolation_level=None, timeout=600)
for line in sys.stdin:
    count, sql = line.split(" ", 1)
    began = time.perf_counter()
    for _ in range(int(count)):
        db.execute(sql).fetchall()
    print(time.perf_counter() - began, flush=True)
