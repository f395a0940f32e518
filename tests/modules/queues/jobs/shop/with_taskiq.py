"""Taskiq with a stream. The last step also fills the list `letters` of its other broker."""

import asyncio
import sys

import orders
from taskiq.api import run_receiver_task
from taskiq_redis import ListQueueBroker, RedisStreamBroker


async def main(role):
    brokers = [RedisStreamBroker(orders.URL, queue_name="mail")]
    if role == "after":
        brokers.append(ListQueueBroker(orders.URL, queue_name="letters"))
    for broker in brokers:
        task = broker.register_task(orders.send_receipt, "orders.send_receipt")
        await broker.startup()
        if role == "work":
            await run_receiver_task(broker)
        for order in (1041, 1042) if role == "before" else (1043, 1044):
            await task.kiq(order, orders.ADDRESS)


asyncio.run(main(sys.argv[1]))
