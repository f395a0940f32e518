"""Plain redis-py: a producer with RPUSH, or with the argument `worker` a loop over BLPOP."""

import sys
import time
import traceback

import ledger
import redis
from redis.connection import parse_url

# Unlike `from_url`, the constructor has the library's default of ten retries.
client = redis.Redis(**parse_url(ledger.URL), **ledger.SETTINGS.get(sys.argv[1], {}))


def submit(call: ledger.Call) -> None:
    client.rpush("jobs", *(ledger.payload(number, call.size) for number in call.numbers))


if sys.argv[1] == "producer":
    ledger.produce(submit)
while sys.argv[1] == "worker":
    try:
        if popped := client.blpop("jobs", timeout=2):
            ledger.record(int(popped[1].split(b"#")[1]))
    except redis.RedisError:
        traceback.print_exc()
        time.sleep(1)
