"""The job of all the shops in Python. tests/support/real_jobs.py says what each order stands for."""

import os
import time
from smtplib import SMTPServerDisconnected

URL = os.environ["REDIS_URL"]
ADDRESS = "zoë@shop.test"


def send_receipt(order, address):
    if order == 1041:
        raise SMTPServerDisconnected("Connection unexpectedly closed")
    time.sleep(1)  # so that the worker has fetched the delayed job, and has stored the failure
    print("hanging", flush=True)
    time.sleep(3_600)
