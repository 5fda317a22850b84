# driver.py DB: runs each line of its input as SQL, and prints "ok" or the error.
import sqlite3
import sys

db = sqlite3.connect(sys.argv[1], isolation_level=None)
for line in sys.stdin:
    try:
        db.executescript(line)
        print("ok", flush=True)
    except sqlite3.Error as error:
        print(error, flush=True)
