"""Libraries as their next release might be: each writes one more key, which no store can know yet."""

import contextlib
from collections.abc import Iterator
from typing import Any

import rq
from dramatiq.brokers.redis import RedisBroker
from kombu.transport.redis import QoS


def patch_kombu() -> None:
    """Count in the transactions that reserve and acknowledge a job. Celery's keys have no common prefix."""
    original = QoS.pipe_or_acquire

    @contextlib.contextmanager
    def pipe_or_acquire(self: QoS, pipe: Any = None, client: Any = None) -> Iterator[Any]:
        with original(self, pipe, client) as transaction:
            transaction.hincrby("delivery_counts", "all")
            yield transaction

    QoS.pipe_or_acquire = pipe_or_acquire


def patch_dramatiq(broker: RedisBroker) -> None:
    """Count each call of the script that adds, fetches and acknowledges jobs."""
    counting = b'\nredis.call("hincrby", namespace .. ":__calls__", command, 1)\n'
    source = broker.scripts["dispatch"].script
    broker.scripts["dispatch"] = broker.client.register_script(
        source.replace(b"\nlocal ARGS = {}", counting + b"local ARGS = {}")
    )
    assert counting in broker.scripts["dispatch"].script, "Dramatiq's script has changed"


class Worker(rq.Worker):
    """A worker of RQ that counts its states: alone at its start, and in the transaction that begins a job."""

    def set_state(self, state: str, pipeline: Any = None) -> None:
        (self.connection if pipeline is None else pipeline).hincrby("rq:state_counts", state)
        super().set_state(state, pipeline)
