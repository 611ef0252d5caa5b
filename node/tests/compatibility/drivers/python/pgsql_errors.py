"""Prints what drivers make of the errors that a node raises in the server's place. Arguments: host and port."""

import asyncio
import sys

import asyncpg
import psycopg
from psycopg.pq import DiagnosticField
from psycopg.pq.abc import PGresult

URL = f"postgresql://demo:demo@{sys.argv[1]}:{sys.argv[2]}/demo"
# A node then prepares the statements of other clients again, and is the first to see their new columns.
ADD_COLUMN = "ALTER TABLE growing ADD {} int; DEALLOCATE ALL"


def show(result: PGresult) -> None:
    print(
        [
            result.error_field(field)
            for field in DiagnosticField
            if field != DiagnosticField.SOURCE_LINE
        ]
    )


async def asyncpg_prepares_again(admin: psycopg.Connection) -> None:
    client = await asyncpg.connect(URL)
    for column in "bc":
        print(await client.fetch("SELECT * FROM growing"))
        admin.execute(ADD_COLUMN.format(column))
    print(await client.fetch("SELECT * FROM growing"))
    await client.close()


def libpq_gets_all_fields(admin: psycopg.Connection) -> None:
    with psycopg.connect(URL, autocommit=True) as client:
        show(client.pgconn.exec_prepared(b"rows", []))
        client.pgconn.prepare(b"rows", b"SELECT * FROM growing")
        show(client.pgconn.prepare(b"rows", b"SELECT 1"))
        admin.execute(ADD_COLUMN.format("d"))
        show(client.pgconn.exec_prepared(b"rows", []))


def main() -> None:
    with psycopg.connect(URL, autocommit=True) as admin:
        admin.execute("CREATE TABLE growing AS SELECT 1 AS a")
        asyncio.run(asyncpg_prepares_again(admin))
        libpq_gets_all_fields(admin)
        admin.execute("DROP TABLE growing")


if __name__ == "__main__":
    main()
