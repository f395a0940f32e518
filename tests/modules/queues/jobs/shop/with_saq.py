import asyncio
import sys
import time

import orders
from saq import Queue, Worker


async def send_receipt(_, order, address):
    await asyncio.to_thread(orders.send_receipt, order, address)


async def main(role):
    queue = Queue.from_url(orders.URL, name="mail")
    if role == "work":
        await Worker(queue, [("orders.send_receipt", send_receipt)], concurrency=1).start()
    if role == "before":
        await queue.sweep()  # or the worker's first sweep could abort the job that it has just taken
        later = int(time.time()) + 3_600
        await queue.enqueue("orders.send_receipt", order=1045, address=orders.ADDRESS, scheduled=later)
    for order in (1041, 1042) if role == "before" else (1043, 1044):
        await queue.enqueue("orders.send_receipt", order=order, address=orders.ADDRESS, timeout=3_600)


asyncio.run(main(sys.argv[1]))
