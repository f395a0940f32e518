import asyncio
import sys

import orders
from arq import Worker, create_pool, func
from arq.connections import RedisSettings


async def send_receipt(_, order, address):
    await asyncio.to_thread(orders.send_receipt, order, address)


async def main(role):
    pool = await create_pool(RedisSettings.from_dsn(orders.URL))
    if role == "work":
        await Worker([func(send_receipt, name="orders.send_receipt")], redis_pool=pool, max_jobs=1).main()
    if role == "before":
        await pool.enqueue_job("orders.send_receipt", 1045, orders.ADDRESS, _defer_by=3_600)
    for order in (1041, 1042) if role == "before" else (1043, 1044):
        await pool.enqueue_job("orders.send_receipt", order, orders.ADDRESS)
        await asyncio.sleep(0.01)  # the order is that of the milliseconds


asyncio.run(main(sys.argv[1]))
