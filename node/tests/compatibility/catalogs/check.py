"""Runs the product's queries on servers of one protocol: check.py PROTOCOL PORT,PORT,…

Each query must run on all versions of at least one product. A new query is found without a change here.
It needs an entry below only if it has a computed piece, or is meant for some versions only.
"""

import re
import sys
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pymysql
from statements import statements

# Samples of the computed pieces of queries.
SAMPLES = {
    "$builtins": "^set_config$",
    "$carriers": "SELECT 0::oid, 0::oid",
    "$expressions": "1, 2",
    "$horizon": "3",
    "$links": "true",
    "$references": "1, 2",
    "$state": "{STATE}",
    "$tables": "1",
    "$triggers": "true",
    "$types": "1, 2",
    "$users": "ARRAY['demo']",
    "'pgoutput'{option}": "'pgoutput'",
    "'{goal}'": "'0/0'",
    "0x{}": "0x61",
    "0 FROM {slots}": "0 FROM (SELECT 0 AS id) AS slots",
    "> {end}": "> 0",
    "@@global.{name}": "@@global.port",
    "@@{timer}": "@@wait_timeout",
    "FROM limits JOIN": "FROM (SELECT 'port' AS name) AS limits JOIN",
    "FROM {clients}": "FROM (SELECT 0 AS pid, true AS is_protected) AS clients",
    "SHOW CREATE TABLE {name}": "SHOW CREATE TABLE mysql.db",
    "SHOW CREATE TABLE {schema}.{name}": "SHOW CREATE TABLE mysql.db",
    "SHOW CREATE {kind} {schema}.{name}": "SHOW CREATE TABLE mysql.db",
    "SHOW {name}": "SHOW port",
    "current_setting('{}')": "current_setting('port')",
    "flush_lsn >= '{}'": "flush_lsn >= '0/0'",
    "pg_catalog.{rows}": "pg_catalog.pg_locks",
    "{encodings}": "IN ('UTF8')",
    "{magic} || {length}": "''::bytea",
    "pids {others}": "pids FROM pg_stat_activity",
    "(pid) {others}": "(pid) FROM pg_stat_activity WHERE false",
    "EXISTS ({others})": "true",
    "{{{}}}": "{{1}}",
    "{}) AS poll": "SELECT 1) AS poll",
}
# What other queries and the upgrade's scripts provide.
PREPARATION = """CREATE ROLE mover; CREATE FUNCTION pg_temp.validate(oid) RETURNS int RETURN 1;
    SET quorumsql."check" = '{}';
    CREATE TEMP VIEW basis AS SELECT 15 older_major, '{}'::text[] upgrade_roles, '{}'::text[] newer_roles"""
# Privileges, an admin command, and Aurora's table.
LEFT_OUT = re.compile(
    r"^SHOW (VIEW|CREATE ROUTINE|FAILOVER)|^SELECT ON |replica_host_status"
)
# The versions to which the product does not send a query, or on which it tries another. The patterns
# match a query's file or text.
NOT_FOR = {
    r"^node/(replication|readiness|cutover|failover|rejoin|ctl)/": r"PostgreSQL 14|MySQL 5",
    r"^node/ai/sql/|^node/monitor/src/group": r"MySQL 5",
    r"subfailover": r"PostgreSQL 1[56]",
    r"SHOW REPLICA STATUS|RESOURCE_GROUP|CURRENT_ROLE|APPLICABLE_ROLES": r"MySQL 5",
    r"SHOW BINARY LOG STATUS": r"MySQL (5|8\.0)|MariaDB",
    r"SHOW (MASTER|SLAVE) STATUS": r"MySQL (8\.4|9)",
}
# Fewer queries mean that the search for them is broken.
AT_LEAST = 100
ACCOUNT = {"host": "127.0.0.1", "user": "demo", "password": "demo", "autocommit": True}


def on_postgresql(port, queries):
    """The server's version, and each query's error."""
    connection = psycopg.connect(port=port, **ACCOUNT)
    connection.execute("BEGIN; " + PREPARATION + "; SAVEPOINT prepared")

    def error(sql):
        text = sql.encode()
        has_parameters = re.search(r"\$\d", sql)
        result = (
            connection.pgconn.prepare(b"", text)
            if has_parameters
            else connection.pgconn.exec_(text)
        )
        connection.execute("ROLLBACK TO prepared")
        state = result.error_field(psycopg.pq.DiagnosticField.SQLSTATE) or b""
        # Other errors come from the server's state, as when it is no standby, or from a sample value.
        is_wrong = state.startswith(b"42") or result.error_field(
            psycopg.pq.DiagnosticField.STATEMENT_POSITION
        )
        message = result.error_message.decode()
        return message if is_wrong and "replication slot" not in message else None

    return f"PostgreSQL {connection.info.server_version // 10000}", [
        error(sql) for sql in queries
    ]


def on_mysql(port, queries):
    connection = pymysql.connect(port=port, database="demo", **ACCOUNT)

    def error(sql):
        try:
            connection.cursor().execute(re.sub(r"(?<=[ (])\?(?=[ ,)]|$)", "NULL", sql))
        except pymysql.Error as refusal:
            return str(refusal)
        return None

    version = connection.get_server_info().removeprefix("5.5.5-")
    return f"{'MariaDB' if 'MariaDB' in version else 'MySQL'} {version}", [
        error(sql) for sql in queries
    ]


def faults(file, sql, errors):
    """Those of a query's `errors`, by version, that the product would run into."""
    spared = [
        versions
        for pattern, versions in NOT_FOR.items()
        if re.search(pattern, f"{file} {sql}")
    ]
    products = {version.split()[0] for version, error in errors.items() if not error}
    return {
        version: error
        for version, error in errors.items()
        if error and (version.split()[0] in products or not products)
        if not any(re.match(versions, version) for versions in spared)
    }


def main(protocol, ports):
    found = [
        (file, sql)
        for file, own, sql in statements(SAMPLES)
        if own == protocol and not LEFT_OUT.search(sql)
    ]
    assert len(found) >= AT_LEAST, found
    run = on_postgresql if protocol == "pgsql" else on_mysql
    results = dict(
        ThreadPoolExecutor().map(
            lambda port: run(int(port), [sql for _, sql in found]), ports.split(",")
        )
    )
    lines = [
        f"{file}: {' '.join(sql.split())[:200]}\n  on {', '.join(wrong)}: {next(iter(wrong.values()))}"
        for at, (file, sql) in enumerate(found)
        if (
            wrong := faults(
                file, sql, {version: errors[at] for version, errors in results.items()}
            )
        )
    ]
    print(len(found), "queries on", ", ".join(results))
    sys.exit("\n".join(lines) or None)


if __name__ == "__main__":
    main(*sys.argv[1:])
