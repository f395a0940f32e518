"""An asyncio process with one pool of redis-py. Each job is a task that increments its own counter."""

import asyncio
import sys

import ledger
from redis.asyncio import Redis
from redis.asyncio.connection import parse_url

client = ledger.SETTINGS.get("client") or Redis(**parse_url(ledger.URL))


async def handle(call: ledger.Call) -> None:
    with call.answering():
        await client.incr(f"done:{call.number}")


async def main() -> None:
    lines = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    async with asyncio.TaskGroup() as tasks:
        async for line in lines:
            tasks.create_task(handle(ledger.Call.of(line.decode())))


asyncio.run(main())
