"""Dramatiq: the actor, and the producer."""

from concurrent.futures import ThreadPoolExecutor

import dramatiq
import ledger
import redis
from dramatiq.brokers.redis import RedisBroker

namespace = f"{{dramatiq-{ledger.REMEDY}}}" if ledger.HAS_REMEDY else "dramatiq"
client = ledger.SETTINGS.get("Redis", redis.Redis).from_url(ledger.URL)
dramatiq.set_broker(RedisBroker(client=client, namespace=namespace))


@dramatiq.actor(**({"min_backoff": 1000} if ledger.FAILS_ONCE else {}))
def record(number: int, payload: str) -> None:
    ledger.record(number, payload)


def submit(call: ledger.Call) -> None:
    with ThreadPoolExecutor(10) as threads:  # a backlog must grow faster than the worker takes it
        list(threads.map(lambda number: record.send(number, ledger.payload(number, call.size)), call.numbers))


if __name__ == "__main__":
    ledger.produce(submit)
