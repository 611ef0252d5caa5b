"""Runs all of dolphie's ProxySQL queries by its own modules against argv[1], and kills session argv[2] as its hotkey does."""

import sys

from dolphie.DataTypes import ConnectionSource, ProxySQLProcesslistThread
from dolphie.Modules.MySQL import Database
from dolphie.Modules.Queries import ProxySQLQueries

host, session = sys.argv[1:]
database = Database(app=None, host=host, user="admin", password="admin", socket=None, port=6032, ssl={})
assert database.source == ConnectionSource.proxysql

results = {}
for name, query in vars(ProxySQLQueries()).items():
    database.execute(query.replace("$1", "1=1"))
    results[name] = database.fetchall()
    assert results[name], name

# Its dashboard fails without these.
status = database.fetch_status_and_variables("mysql_stats")
for name in ["ProxySQL_Uptime", "MySQL_Thread_Workers", "Client_Connections_connected", "Active_Transactions"]:
    assert isinstance(status[name], int), name
assert {"admin-version", "mysql-server_version", "mysql-max_connections"} <= database.fetch_status_and_variables("variables").keys()

threads = [ProxySQLProcesslistThread(row) for row in results["processlist"]]
assert [thread.user for thread in threads if str(thread.id) == session] == ["demo"]
database.execute(f"KILL CONNECTION {session}")
