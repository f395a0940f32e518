"""Chooses the cluster to archive if several clusters answer at the addresses that an uploader was given.

Suppose that a node was replaced, its address is still in the uploader's list, and a test restore now runs at
that address. The archive accepts a restored cluster, because it cannot tell a test from a real recovery. If
the uploader took whichever cluster answers first, the real cluster would be left without a backup, and a
restore would return the test's data.

So a restored cluster is not archived while the cluster from which it was restored has a leader. Among other
clusters, the one at the most addresses is chosen.
"""

import logging
import threading
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import closing, suppress
from typing import Final

from ironkv.admin.client.access import Access
from ironkv.modules.archive.store.shards import MakeSource, Uploaders, log_of
from ironkv.modules.archive.store.source import NodeError

log = logging.getLogger(__name__)

SURVEY_S: Final = 1.0
"""Seconds that the addresses have to answer. A frozen node delays the first upload by that much."""
SURVEY_EVERY_S: Final = 10.0


class ClusterChoice:
    """The clusters that have a leader and answer at `seeds`. `archive` is the archive's URL."""

    def __init__(self, seeds: Sequence[Access], make_source: MakeSource, archive: str) -> None:
        self._seeds = seeds
        self._make_source = make_source
        self._archive = archive
        self._ancestors: dict[str, set[str]] = {}
        """For each cluster that has answered, the IDs of those from which it was restored."""

    def choose(self) -> str:
        """Return the ID of the cluster to archive, or "" if there are not several to choose from."""
        found = self._survey()
        if len(found) < 2:
            return ""
        chosen = next(each for each, _ in found.most_common() if self._ancestors[each].isdisjoint(found))
        log.warning(
            "several clusters answer at the given addresses: archiving %s, and not %s. Give the uploader "
            "only the addresses of one cluster",
            chosen,
            ", ".join(sorted(found.keys() - {chosen})),
        )
        return chosen

    def run_until_original_answers(self, uploaders: Uploaders, interval_s: float) -> bool:
        """Run `uploaders`. Return True if they were stopped because an ancestor of their cluster is back."""
        is_back = threading.Event()

        def watch() -> None:
            while not uploaders.stopping.wait(SURVEY_EVERY_S):
                found = self._survey()
                if not self._ancestors.get(uploaders.source.cluster_id, set()).isdisjoint(found):
                    is_back.set()
                    uploaders.stopping.set()

        threading.Thread(target=watch, name="survey", daemon=True).start()
        uploaders.run(interval_s)
        return is_back.is_set()

    def _survey(self) -> Counter[str]:
        """Return the number of addresses at which each cluster answers, in the order of the addresses."""
        if len(self._seeds) < 2:
            return Counter()
        answers = [""] * len(self._seeds)

        def ask(position: int) -> None:
            with suppress(NodeError), closing(self._make_source([self._seeds[position]], "")) as source:
                cluster_id = log_of(source)
                self._ancestors[cluster_id] = {each.cluster_id for each in source.ask_about(self._archive)[1]}
                answers[position] = cluster_id

        threads = [threading.Thread(target=ask, args=[at], daemon=True) for at in range(len(answers))]
        until = time.monotonic() + SURVEY_S
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(until - time.monotonic())
        return Counter(filter(None, answers))
