"""channels-redis: one layer sends to a group, and another one receives. The argument names their class."""

import asyncio
import importlib
import sys

import ledger

module, _, name = sys.argv[1].partition(".")
Layer = getattr(importlib.import_module(f"channels_redis.{module}"), name)


async def main() -> None:
    sender = Layer(hosts=[ledger.URL])
    receiver = Layer(hosts=[ledger.URL])
    channel = await receiver.new_channel()
    await receiver.group_add("room", channel)
    await asyncio.sleep(1)  # the pub/sub layer does not wait until its subscription is confirmed
    arrived = asyncio.Event()

    async def receive() -> None:
        while True:
            ledger.record((await receiver.receive(channel))["number"])
            arrived.set()

    async with asyncio.TaskGroup() as group:
        group.create_task(receive())
        numbers = ledger.numbers()
        while number := await asyncio.to_thread(next, numbers, 0):
            arrived.clear()
            await sender.group_send("room", {"type": "job", "number": number})
            await asyncio.wait_for(arrived.wait(), 30)


asyncio.run(main())
