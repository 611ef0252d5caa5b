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


async def by_cursor():
    connection = await asyncpg.connect(url)
    async with connection.transaction():
        cursor = await connection.cursor(search)
        return (await cursor.fetchrow())[0]


async def main():
    threads = [asyncio.to_thread(by_psycopg) for _ in range(2)]
    print(await asyncio.gather(*threads, by_asyncpg(), by_cursor()))


asyncio.run(main())
