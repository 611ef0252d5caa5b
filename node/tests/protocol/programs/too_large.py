"""HOST PORT USER PASSWORD: prints the error that PyMySQL shows for a statement of 70 MB."""

import sys

import pymysql

host, port, user, password = sys.argv[1:]
db = pymysql.connect(
    host=host, port=int(port), user=user, password=password, read_timeout=60
)
try:
    db.query("DO '" + "x" * 70_000_000 + "'")
except pymysql.Error as error:
    print(error.args[0])
