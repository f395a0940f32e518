import sys
import time

import dramatiq
import orders
from dramatiq.brokers.redis import RedisBroker

broker = RedisBroker(url=orders.URL)
dramatiq.set_broker(broker)
actor = dramatiq.actor(
    orders.send_receipt, actor_name="orders.send_receipt", queue_name="mail", max_retries=0
)

match sys.argv[1]:
    case "before":
        actor.send_with_options(args=(1045, orders.ADDRESS), delay=3_600_000)
        actor.send(1041, orders.ADDRESS)
        actor.send(1042, orders.ADDRESS)
    case "work":
        broker.emit_after("process_boot")
        dramatiq.Worker(broker, worker_threads=1).start()
        time.sleep(3_600)
    case "after":
        actor.send(1043, orders.ADDRESS)
        actor.send(1044, orders.ADDRESS)
