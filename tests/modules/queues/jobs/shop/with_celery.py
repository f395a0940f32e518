import sys

import orders
from celery import Celery

app = Celery("with_celery", broker=orders.URL)
app.conf.update(task_default_queue="mail", task_acks_late=True, worker_redirect_stdouts=False)
app.conf.worker_enable_remote_control = False  # so nothing proves that the worker was killed
send_receipt = app.task(name="orders.send_receipt")(orders.send_receipt)

match sys.argv[1]:
    case "before":
        send_receipt.apply_async((1045, orders.ADDRESS), countdown=3_600)
        send_receipt.delay(1041, orders.ADDRESS)
        send_receipt.delay(1042, orders.ADDRESS)
    case "work":
        app.worker_main(["worker", "-P", "threads", "-c", "1", "--without-mingle", "--without-gossip"])
    case "after":
        send_receipt.apply_async((1044, orders.ADDRESS), priority=6, compression="zlib")
        send_receipt.apply_async((1043, orders.ADDRESS), serializer="pickle")
