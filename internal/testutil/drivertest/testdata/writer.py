import os, sys, threading, time
import psycopg2

dsn, first, clients, pause = sys.argv[1], *map(int, sys.argv[2:])


def client(n):
    conn, row = None, first + n * 1_000_000
    while True:
        row += 1
        try:
            conn = conn or psycopg2.connect(dsn)
            conn.cursor().execute("INSERT INTO public.written VALUES (%s)", (row,))
            conn.commit()
            line = f"ack {row}"
        except psycopg2.Error as e:
            line = f"error {row} {e!r}"
        os.write(1, line.encode() + b"\n")
        if conn and (n % 2 or line.startswith("error")):
            conn.close()
            conn = None
        time.sleep(pause / 1000)


for n in range(clients):
    threading.Thread(target=client, args=(n,)).start()
