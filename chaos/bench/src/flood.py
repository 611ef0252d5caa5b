"""One turn of the part `flood`. Prints the milliseconds of point selects and searches as JSON."""

import json
import multiprocessing
import sys
import time
from concurrent.futures import ProcessPoolExecutor

import psycopg
import pymysql

protocol, host, searchers, seconds = sys.argv[1:]
POINT = ("SELECT balance FROM accounts WHERE id = %s", [77])
DISTANCE = {
    "mysql": "VEC_DISTANCE_COSINE(embedding, VEC_FromText(%s))",
    "pgsql": "embedding <=> %s::vector",
}
SEARCH = (
    f"SELECT id FROM items ORDER BY {DISTANCE[protocol]} LIMIT 10",
    [str([0.5] * 128)],
)
clients = [[POINT]] * 2 + [[POINT, SEARCH]] * int(searchers)
# Processes, so that no client waits for the interpreter's lock.
processes = multiprocessing.get_context("fork")
all_connected = processes.Barrier(len(clients), timeout=120)


def connect():
    if protocol == "mysql":
        return pymysql.connect(
            host=host, port=6033, user="demo", password="demo", database="demo"
        )
    return psycopg.connect(f"postgresql://demo:demo@{host}:6133/demo")


def repeat(transaction):
    times = []
    with connect() as connection, connection.cursor() as cursor:
        cursor.execute(*POINT)
        all_connected.wait()
        # Queues fill and breakers open before the time counts.
        start = time.monotonic() + 2
        end = start + float(seconds)
        while (sent := time.monotonic()) < end:
            try:
                for statement in transaction:
                    cursor.execute(*statement)
                connection.commit()
                if start <= (now := time.monotonic()) < end:
                    times.append((now - sent) * 1000)
            except (psycopg.Error, pymysql.Error) as error:
                if "Workload class 'vector' is limited" not in str(error):
                    raise
                connection.rollback()
                time.sleep(0.1)
    return times


with ProcessPoolExecutor(len(clients), processes) as pool:
    results = list(pool.map(repeat, clients))
print(
    json.dumps(
        [[ms for one in crowd for ms in one] for crowd in (results[:2], results[2:])]
    )
)
