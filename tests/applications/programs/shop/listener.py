"""A visitor who keeps the WebSocket at the given URL open, and appends its messages to the file `done`."""

import sys

from shop.tasks import record
from websockets.sync.client import connect

with connect(sys.argv[1], open_timeout=None, ping_interval=None, proxy=None) as socket:
    record("listening")
    for message in socket:
        record(message)
