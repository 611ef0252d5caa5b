"""Four searches at once, each in a transaction: two by psycopg and two by asyncpg."""

import asyncio
import sys

import asyncpg
import psycopg

url, search = sys.argv[1:]


def by_psycopg():
    with psycopg.connect(url) as connection:
        return connection.execute(search).fetchone()[0]


async def by_asyncpg():
    connection = await asyncpg.connect(url)
    async with connection.transaction():
        return await connection.fetchval(search)


async def main():
    threads = [asyncio.to_thread(by_psycopg) for _ in range(2)]
    print(await asyncio.gather(*threads, by_asyncpg(), by_asyncpg()))


asyncio.run(main())
