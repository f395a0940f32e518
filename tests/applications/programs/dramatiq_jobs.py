"""Dramatiq: the actor, and the producer."""

import threading
from concurrent.futures import ThreadPoolExecutor

import dramatiq
import ledger
import redis
from dramatiq.brokers.redis import RedisBroker
from dramatiq.results import Results
from dramatiq.results.backends import RedisBackend

FAN_OUT = range(100_001, 110_001)
"""Numbers of the jobs that `fan_out` tries to add."""
DAY_MS = 86_400_000
fanning_out = threading.Lock()
"""Held by `fan_out`. The other threads would otherwise run its jobs as fast as it adds them."""

namespace = f"{{dramatiq-{ledger.REMEDY}}}" if ledger.HAS_REMEDY else "dramatiq"
client = ledger.SETTINGS.get("Redis", redis.Redis).from_url(ledger.URL)
broker = RedisBroker(client=client, namespace=namespace)
options = {"min_backoff": 1000} if ledger.FAILS_ONCE or ledger.JOBS_WRITE else {}
if ledger.JOBS_WRITE:
    broker.add_middleware(Results(backend=RedisBackend(url=ledger.URL, use_namespace_prefix_keys=True)))
    options |= {"store_results": True, "result_ttl": 1000 * ledger.RESULT_S}
if ledger.HAS_ONE_MORE_KEY:
    import one_more_key

    one_more_key.patch_dramatiq(broker)
dramatiq.set_broker(broker)


@dramatiq.actor(**options)
def record(number: int, payload: str) -> int | str | None:
    with fanning_out:
        pass
    result = ledger.record(number, payload)
    return result if ledger.JOBS_WRITE else None  # Dramatiq warns of a result that it does not store


@dramatiq.actor(max_retries=0)
def fan_out(size: int) -> None:
    """Add jobs until the store refuses one."""
    try:
        with fanning_out:
            for number in FAN_OUT:
                record.send(number, ledger.payload(number, size))
                ledger.note(".added", number)
    except redis.ResponseError as error:
        if ledger.is_refusal(error):
            ledger.note(".full", number)
        raise


def submit(call: ledger.Call) -> None:
    if call.kind == "fan-out":
        record.send_with_options(args=(0, ""), delay=DAY_MS)  # the worker holds it, and never runs it
        fan_out.send(call.size)
        return
    with ThreadPoolExecutor(10) as threads:  # a backlog must grow faster than the worker takes it
        list(threads.map(lambda number: record.send(number, ledger.payload(number, call.size)), call.numbers))


if __name__ == "__main__":
    ledger.produce(submit)
