"""Large migration from a real redis-server, while writes continue and the leader dies again and again.

At the end, every key must have the type, the value and the deadline that it has at the source.
"""

import argparse
import os
import signal
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from itertools import islice
from pathlib import Path

from ironkv.admin.client.connection import info
from ironkv.cli.__main__ import main as ctl
from ironkv.modules.migration.cli.comparison import ACCEPT
from ironkv.testing import Cluster, Sections, wait_for
from tests.modules.migration.source_server import PASSWORD, SourceServer, running_source
from tests.modules.migration.workload import VOLATILE_S, Load, differences, fill, wait_until_replaceable
from tests.support import leader_loss

SOON_S = 20
"""Maximum seconds until a key expires that does not outlive the migration."""
LIMIT_S = 1_800.0
"""Maximum seconds until the cluster has all keys after a loss."""


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.modules.migration", description=__doc__)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--rate", type=int, default=5_000, help="writes per second at the source (5000)")
    parser.add_argument("--cut", type=float, default=30.0, help="seconds without a connection (30)")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # so that all servers are stopped
    os.environ["IRONKV_SOURCE_PASSWORD"] = PASSWORD
    settings: Sections = {
        "cluster": {"secret": "the secret of the cluster"},
        "raft": {"election_timeout_ms": 1_000},
    }
    with (
        tempfile.TemporaryDirectory(prefix="ironkv-migration-") as directory,
        running_source(Path(directory) / "redis") as source,
        Cluster(parent=Path(directory), settings=settings) as cluster,
    ):
        return Run(source, cluster, options).go()


class Run:
    def __init__(self, source: SourceServer, cluster: Cluster, options: argparse.Namespace) -> None:
        self._source = source
        self._cluster = cluster
        self._options = options
        self._began = time.monotonic()

    def _say(self, text: str) -> None:
        print(f"{time.monotonic() - self._began:7.1f}  {text}", flush=True)

    @staticmethod
    def _wait(condition: Callable[[], bool], what: str) -> None:
        wait_for(condition, what, LIMIT_S, pause=0.2)

    def _wait_for_keys(self, count: int) -> None:
        """Wait until the cluster has this number of keys."""
        self._wait(lambda: int(self._status().get("migration_keys", 0)) >= count, "the transfer runs")

    def _migrate(self, *words: str) -> int:
        port = str(self._cluster.wait_for_leader().port)
        return ctl(["-p", port, "migrate", ACCEPT, *words])

    def go(self) -> int:
        """Migrate, and return the exit status."""
        options = self._options
        source = self._source
        expired_at = fill(source, options.keys, SOON_S)
        self._say(f"the source has {options.keys:,} keys")
        with Load(source, self._cluster, options.keys, options.rate) as load:
            tool = threading.Thread(target=self._migrate, args=[f"redis://127.0.0.1:{source.port}"])
            tool.start()
            for divisor, way in zip((20, 10, 5, 4), leader_loss.WAYS, strict=True):
                self._wait_for_keys(options.keys // divisor)
                self._lose_leader(way)
            tool.join()
            self._cut()
            for way in leader_loss.WAYS:
                self._lose_leader(way)
                self._wait(self._follows, "the next leader follows")
            self._say(f"the source has accepted {load.rate:,.0f} writes/s")
            with source.connect() as client:
                stats = info(client.call("INFO", "stats"))
            self._say(f"transfers: {stats['sync_full']}, continued: {stats['sync_partial_ok']}")
            self._wait(lambda: self._migrate("--finish") == 0, "the cluster has caught up")
            wait_for(lambda: load.error, "the source refuses writes")
        self._say(f"a client could not write for {load.switch_s:.3f} s")
        time.sleep(max(VOLATILE_S, expired_at - time.monotonic()))
        return self._compare(load)

    def _compare(self, load: Load) -> int:
        with self._source.connect() as theirs, self._cluster.connect_to_leader() as ours:
            ours.call("DEL", "mine")
            counter = ours.call("GET", "counter")
            found = [*islice(differences(theirs, ours), 20)]
            if counter != b"%d" % load.counter:
                found.append(f"the counter is {counter!r} after {load.counter} increments")
            self._say(f"compared {theirs.call('DBSIZE')!r} keys after {load.writes:,} writes")
        print("\n".join(found) or "all keys are equal, and the counter is exact")
        return 1 if found else 0

    def _status(self) -> dict[str, str]:
        with self._cluster.wait_for_leader().connect() as client:
            status = info(client.call("INFO", "migration"))
        assert status["migration_state"] != "stopped", status["migration_error"]
        return status

    def _follows(self) -> bool:
        status = self._status()
        return status["migration_state"] == "following" and status.get("migration_link") == "up"

    def _lose_leader(self, way: str) -> None:
        leader = wait_until_replaceable(self._cluster, LIMIT_S)
        leader_loss.depose(leader, way)
        self._say(f"{way}: {leader.id}, which was the leader")
        self._cluster.wait_for_leader()
        leader_loss.bring_back(leader)

    def _cut(self) -> None:
        """Break the connection of the cluster, and let the source accept none for a while."""
        with self._source.connect() as client:
            client.call("CONFIG", "SET", "port", 0)
            client.call("CLIENT", "KILL", "TYPE", "replica")
            self._say(f"the source cannot be reached for {self._options.cut:g} s")
            time.sleep(self._options.cut)
            client.call("CONFIG", "SET", "port", self._source.port)
        self._wait(self._follows, "the cluster follows again")


if __name__ == "__main__":
    sys.exit(main())
