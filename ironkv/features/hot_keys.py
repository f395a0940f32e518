"""Estimates which keys are requested most often, for the web console.

Counting every request would be too slow. So on each timer tick, the node samples a few requests from the next
*chunk*, which is the list of requests that one read from a client's socket has delivered.
"""

import random
from heapq import nlargest
from operator import itemgetter
from typing import Final

from ironkv.errors import CommandError
from ironkv.server.client import Client
from ironkv.server.feature import Feature
from ironkv.server.server import Server
from ironkv.state.commands.table import Args, find

KEPT: Final = 500
"""Number of keys that remain when the least requested ones are dropped."""
KEYS_MAX: Final = 8
"""Maximum number of keys counted per command."""
NAME_MAX: Final = 256
SAMPLED_MAX: Final = 16
"""Maximum number of requests counted per chunk."""
FADING: Final = 0.995
"""Factor for all counts per sample. At 20 samples a second, a count halves in seven seconds."""


class HotKeys(Feature):
    """Counter of key accesses. Counts decay, so that the list shows the current load."""

    def __init__(self, server: Server) -> None:
        super().__init__(server)
        self._counts: dict[tuple[int, bytes], float] = {}
        self._weight = 1.0
        """Weight of the next sample. It grows, which makes all older samples count less."""
        self._random = random.Random()
        server.records.append(lambda: self._counts)

    def start(self) -> None:
        """Begin to sample. Only the console shows the result, so the HTTP port calls this."""
        self.group.cron.every(0.0, self.sample_next)

    def sample_next(self) -> None:
        """Sample the next chunk that any client sends, with a request filter that removes itself."""
        if self._filter not in self.server.loop.filters:
            self.server.loop.filters.insert(0, self._filter)

    def _filter(self, client: Client, requests: list[Args], size: int) -> list[Args]:
        self.server.loop.filters.remove(self._filter)
        self.sample(client.db_index, requests)
        return requests

    def sample(self, database: int, requests: list[Args]) -> None:
        """Count the keys of some random requests of a chunk.

        Each of these requests counts once. If it stood for the rest of its chunk, a key that a pipeline of
        1,000 SETs has written once would seem hotter than a key that was read 100 times.
        """
        self._weight /= FADING
        counts = self._counts
        for args in self._random.sample(requests, min(len(requests), SAMPLED_MAX)):
            try:
                keys = find(args).key_args(args)
            except CommandError, IndexError, ValueError:
                continue
            for key in keys[:KEYS_MAX]:
                name = database, bytes(key[:NAME_MAX])
                counts[name] = counts.get(name, 0.0) + self._weight
        if len(counts) > 2 * KEPT or self._weight > 1e100:
            self._counts = {key: count / self._weight for key, count in self._top(KEPT)}
            self._weight = 1.0

    def _top(self, maximum: int) -> list[tuple[tuple[int, bytes], float]]:
        return nlargest(maximum, self._counts.items(), key=itemgetter(1))

    def hottest(self, maximum: int = 10) -> list[tuple[int, bytes, float]]:
        """Return (database, key, share of the sampled accesses), hottest key first.

        A key is left out unless it counts more than one new sample, so it was requested at least twice.
        """
        total = sum(self._counts.values())
        return [(*name, count / total) for name, count in self._top(maximum) if count > self._weight]
