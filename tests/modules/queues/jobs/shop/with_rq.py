import sys
from datetime import timedelta

import orders
from redis import Redis
from rq import Queue, SimpleWorker
from rq.group import Group
from rq.rate_limit import RateLimit

queue = Queue("mail", connection=Redis.from_url(orders.URL))

match sys.argv[1]:
    case "before":
        queue.enqueue_in(timedelta(hours=1), orders.send_receipt, 1045, orders.ADDRESS)
        first = Queue.prepare_data(orders.send_receipt, (1041, orders.ADDRESS), failure_ttl=-1)
        Group.create(queue.connection).enqueue_many(queue, [first])
        queue.enqueue(orders.send_receipt, 1042, orders.ADDRESS)
    case "work":
        SimpleWorker([queue], connection=queue.connection).work()
    case "after":
        for order in (1043, 1044):
            queue.enqueue(orders.send_receipt, order, orders.ADDRESS, rate_limit=RateLimit("smtp", 1))
