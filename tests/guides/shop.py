"""The application of `test_production.py`: it appends the numbers 1, 2, 3, … to the list `orders`.

It runs as a service beside a proxy, with the client of the production guide, and connects to
`REDIS_URL`. The file `orders.log` in its working directory gets a line for each order: the number if the
order was acknowledged and can be read, and otherwise the error. After a restart, the numbers continue.
"""

from __future__ import annotations

import os
import signal
from pathlib import Path

import redis

PAUSE_S = 0.02
MAX_ORDERS = 100_000


def main() -> None:
    # SIGTERM waits until the order in flight is logged.
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
    client = redis.Redis(**redis.connection.parse_url(os.environ["REDIS_URL"]), socket_timeout=None)
    with Path("orders.log").open("a+", buffering=1) as log:
        log.seek(0)
        for number in range(len(log.readlines()) + 1, MAX_ORDERS):
            try:
                client.rpush("orders", number)
                newest = client.lindex("orders", -1)
                print(
                    number if newest == b"%d" % number else f"error: {number} reads as {newest!r}", file=log
                )
            except redis.RedisError as error:
                print(f"error: order {number}: {error!r}", file=log)
            if signal.sigtimedwait({signal.SIGTERM}, PAUSE_S):
                return


if __name__ == "__main__":
    main()
