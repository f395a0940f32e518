"""Dramatiq: the actor, and the producer."""

import dramatiq
import ledger
from dramatiq.brokers.redis import RedisBroker

namespace = f"{{dramatiq-{ledger.REMEDY}}}" if ledger.HAS_REMEDY else "dramatiq"
dramatiq.set_broker(RedisBroker(url=ledger.URL, namespace=namespace))


@dramatiq.actor
def record(number: int) -> None:
    ledger.record(number)


if __name__ == "__main__":
    for number in ledger.numbers():
        record.send(number)
