"""HOST PORT USER PASSWORD: prints the lengths of rows that Connector/Python gets compressed."""

import sys

import mysql.connector

host, port, user, password = sys.argv[1:]
db = mysql.connector.connect(
    host=host, port=port, user=user, password=password, compress=True, read_timeout=60
)
cursor = db.cursor()
cursor.execute(
    "SELECT REPEAT('a', 300000) UNION ALL SELECT 'b' UNION ALL SELECT REPEAT('c', 70000)"
)
print(*(len(value) for (value,) in cursor.fetchall()))
