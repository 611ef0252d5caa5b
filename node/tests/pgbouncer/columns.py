"""Prints the names and type ids of the columns of a console's lists. Argument: a connection string."""

import sys

import psycopg2

connection = psycopg2.connect(sys.argv[1], dbname="pgbouncer")
connection.autocommit = True
cursor = connection.cursor()
for name in [
    "POOLS",
    "STATS",
    "CLIENTS",
    "SERVERS",
    "DATABASES",
    "LISTS",
    "CONFIG",
    "VERSION",
]:
    cursor.execute(f"SHOW {name}")
    print(name, *(f"{column.name}:{column.type_code}" for column in cursor.description))
cursor.execute("SHOW LISTS")
print(*(row[0] for row in cursor.fetchall()))
