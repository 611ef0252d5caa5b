"""Prints the names and type ids of the columns of a console's lists. Argument: a connection string."""

import sys

import psycopg2

LISTS = """POOLS STATS STATS_TOTALS STATS_AVERAGES TOTALS CLIENTS SERVERS SOCKETS ACTIVE_SOCKETS
DATABASES USERS LISTS CONFIG VERSION MEM DNS_HOSTS DNS_ZONES"""

connection = psycopg2.connect(sys.argv[1], dbname="pgbouncer")
connection.autocommit = True
cursor = connection.cursor()
for name in LISTS.split():
    cursor.execute(f"SHOW {name}")
    print(name, *(f"{column.name}:{column.type_code}" for column in cursor.description))
for name in ["LISTS", "TOTALS"]:
    cursor.execute(f"SHOW {name}")
    print(*(row[0] for row in cursor.fetchall()))
cursor.execute("SHOW HELP")
print(cursor.statusmessage, connection.notices[-1].splitlines()[0])
