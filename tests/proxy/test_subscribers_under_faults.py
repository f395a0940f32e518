"""A subscriber of a real proxy, while each node in turn is killed, stopped or frozen, or hands over."""

from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from itertools import product
from threading import Event
from typing import Any

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from ironkv.testing import TIMEOUT, Cluster, wait_for
from tests.support import leader_loss

FREEZE = "freeze"
WAYS = (leader_loss.KILL, FREEZE, leader_loss.SIGTERM)
FAULTS = (*product(WAYS, (0, 1, 2, 0)), (leader_loss.TRANSFER, 0))
"""Each fault with its node: 0 is the leader, and the others are its followers."""
CHANNELS = (b"numbers", b"num*", b"__keyevent@0__:set")


@pytest.mark.nightly
def test_each_message_arrives_once() -> None:
    with (
        Cluster(settings={"server": {"notify_keyspace_events": "E$"}}) as cluster,
        redis.Redis.from_url(cluster.url, retry=Retry(NoBackoff(), 0), socket_timeout=TIMEOUT) as client,
        client.pubsub() as pubsub,
        ThreadPoolExecutor(1) as pool,
    ):
        cluster.wait_until_level()
        pubsub.subscribe(CHANNELS[0], CHANNELS[2])
        pubsub.psubscribe(CHANNELS[1])
        assert [pubsub.get_message(timeout=TIMEOUT)["data"] for _ in CHANNELS] == [1, 2, 3]
        counts: list[int] = []
        stop = Event()

        def publish() -> None:
            while not stop.wait(0.02):
                number = len(counts)
                replies = client.pipeline(False).publish("numbers", number).set(str(number), "").execute()
                counts.append(replies[0])

        def publish_more(count: int) -> None:
            goal = len(counts) + count
            wait_for(lambda: len(counts) >= goal or publisher.done(), "messages are published")

        publisher = pool.submit(publish)
        try:
            for way, number in FAULTS:
                leader = cluster.wait_for_leader()
                victim = [leader, *cluster.followers(leader)][number]
                if way == FREEZE:
                    victim.pause()
                else:
                    leader_loss.depose(victim, way)
                publish_more(40)
                (victim.resume if way == FREEZE else cluster.start)()
                cluster.wait_until_level()
                publish_more(40)
        finally:
            stop.set()
        publisher.result()
        heard: defaultdict[bytes, list[int]] = defaultdict(list)
        for _ in range(len(CHANNELS) * len(counts)):
            message: Any = pubsub.get_message(timeout=TIMEOUT)
            heard[message["pattern"] or message["channel"]].append(int(message["data"]))
        assert heard == {channel: [*range(len(counts))] for channel in CHANNELS}
        assert set(counts) == {2}
