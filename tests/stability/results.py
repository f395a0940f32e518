"""Replays the log of a data directory, and gives the digest and the replies after each entry.

`record_logs` runs this file as a script with the package of the recorded version, and the tests import it. So
it imports only names that every version since 0.4.0 has, and nothing from `tests`.
"""

import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.raft.messages import BATCH
from ironkv.resp.replies import encode
from ironkv.state.keyspace.slot_codec import digest_of_keyspace
from ironkv.state.machine import entry_codec


def results_of(directory: Path) -> Iterator[tuple[list[Any], list[Any]]]:
    """Yield the items of each entry, and its result: [index, level, digest, [reply in RESP3, …]]."""
    with OfflineNode(directory) as node:
        machine = node.state(node.journal.first_index - 1)
        for entry in node.entries(machine.applied + 1):
            items: list[Any] = []
            replies = []
            if entry.kind is BATCH:
                stamp_ms, items, receipts = entry_codec.decode_all(entry.data)
                replies = machine.run(entry.index, stamp_ms, entry_codec.decode(entry.data)[1], receipts)
            else:
                machine.apply(entry)
            texts = [encode(reply, 3).decode("latin-1") for reply in replies]
            keyspace = machine.keyspace
            yield items, [entry.index, keyspace.feature_level, digest_of_keyspace(keyspace).hex(), texts]


if __name__ == "__main__":
    json.dump([result for _, result in results_of(Path(sys.argv[1]))], sys.stdout)
