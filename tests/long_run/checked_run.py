"""What all forms of a run share: a cluster with every module, exact replies, and the checks at the end."""

import argparse
import contextlib
import re
import shutil
import signal
import threading
import time
import traceback
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from random import Random
from typing import Final

from ironkv.admin.client.cluster_client import ClusterClient
from ironkv.admin.client.connection import ErrorReply, info
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.modules.feeds.client import list_feeds
from ironkv.modules.shards import client as shards
from ironkv.state.keyspace.slot_codec import digest_of_keyspace
from ironkv.storage.snapshots.store import Manifest
from ironkv.testing import Node, NodeSet, wait_for
from tests.long_run import values
from tests.long_run.clients import LIMIT_S, CheckingClient, Connections, Endpoint, FeedChecker, working
from tests.long_run.containers import NoContainer
from tests.long_run.deployment import FIRST, PASSWORD, USER, CannotRun, Deployment
from tests.long_run.recording import COMPLETE, NOTE, STAGE, Recorder
from tests.modules.archive.helpers import ironkv, mark_of, restore, state_of
from tests.sim.checks import must

CLIENTS: Final = 4
SAMPLE_EVERY_S: Final = 2.0
STREAM: Final = "app:{feed}changes"
ALARMING: Final = re.compile(r"Traceback \(most recent|CRITICAL|MemoryError|internal error|differs? at entry")
"""Words in a log that no fault of this run explains."""


class CheckedRun(ABC):
    """One run. A violation is recorded, and the run goes on if it can.

    Once `cut_short` is set, each phase ends after its present step.
    """

    def __init__(
        self,
        deployment: Deployment,
        recorder: Recorder,
        options: argparse.Namespace,
        cut_short: threading.Event,
    ) -> None:
        self.deployment = deployment
        self._recorder = recorder
        self._options = options
        self._cut_short = cut_short
        self._chance = Random(options.seed)
        self._clients: list[CheckingClient] = []
        self._feed: FeedChecker | None = None

    def run(self) -> None:
        """Run all phases and checks. Raises CannotRun, NoContainer, and pytest's Skipped."""
        try:
            self._run()
            self._check_keys()
            self._check_restore()
            self._stage(COMPLETE)
        except CannotRun, NoContainer:
            raise
        except Exception:
            self._recorder.violation(f"the run cannot go on: {traceback.format_exc()}")
        self._check_logs()
        if self._recorder.violations:
            self.deployment.keep_data()

    @abstractmethod
    def _run(self) -> None:
        """Start the cluster, and go through the phases. Afterwards all nodes run, and no client does."""

    def _stage(self, text: str) -> None:
        self._recorder.event(STAGE, text)

    def _start_cluster(self) -> None:
        """Start the nodes and two proxies, and prepare the clients, the indexes and the feed."""
        deployment = self.deployment
        first = deployment.start_shard(FIRST)
        version = info(first.write("INFO", "server"))["ironkv_version"]
        self._stage(f"three nodes of {version} have started")
        if deployment.is_sharded:  # an empty cluster with `cluster.sharded` serves no slot before that
            with first.follow_leader(LIMIT_S) as leader:
                shards.found(leader)
        deployment.announce(first)
        deployment.start_proxy()
        deployment.start_proxy()
        for number in range(CLIENTS):
            chance = Random(self._chance.random())
            endpoints = partial(self._endpoints, is_timed=number == 0)
            connections = Connections(deployment.login(USER, PASSWORD), endpoints, chance)
            client = CheckingClient(f"client{number}", connections, self._recorder, chance)
            client.adopt(values.keys_of(client.name, values.KINDS, "app:", self._options.keys))
            self._clients.append(client)
        if deployment.is_sharded:
            with self._checking_replies():
                self._add_shard()
        else:
            self._create_indexes()
        self._create_feed()

    @contextlib.contextmanager
    def _checking_replies(self) -> Iterator[None]:
        """Run the clients, the reader of the feed and the sampler during the block."""
        tasks = {client.name: partial(client.run, CLIENTS / self._options.rate) for client in self._clients}
        tasks["the sampler"] = self._sample
        if self._feed is not None:
            tasks["the reader of the feed"] = self._feed.run
        with working(tasks, self._recorder):
            wait_for(
                lambda: not any(each.uncreated for each in self._clients), "all keys exist", LIMIT_S, 0.1
            )
            yield

    def _endpoints(self, *, is_timed: bool) -> list[Endpoint]:
        """Return where a client may ask. The timed one stays with the first proxy, as an application does."""
        deployment = self.deployment
        if is_timed:
            return deployment.proxy_endpoints[:1]
        if self._recorder.is_strict:  # only a proxy hides the stop of a node
            return deployment.proxy_endpoints
        return deployment.node_endpoints + deployment.proxy_endpoints

    def _wait_for_writes(self) -> None:
        goal = self._counts()["writes"] + 2 * self._options.rate
        wait_for(lambda: self._counts()["writes"] >= goal, "writes are acknowledged", LIMIT_S, 0.1)

    def _wait_for_level(self, level: int) -> None:
        def has_it(node: Node) -> bool:
            facts = node.facts()
            return facts is not None and facts.all.get("raft_feature_level") == str(level)

        nodes = self.deployment.nodes
        wait_for(lambda: all(map(has_it, nodes)), f"all nodes have feature level {level}", LIMIT_S, 0.2)

    def _add_shard(self) -> None:
        self._stage("a second shard is added")
        deployment = self.deployment
        second = deployment.start_shard("shard2")
        deployment.tool("shards", "add", second.nodes[0].address, "--yes")
        deployment.announce(second)
        deployment.tool("shards", "rebalance", "--yes", "--quiet")

    def _create_indexes(self) -> None:
        self._stage("two indexes are created")
        for line in values.INDEXES:
            try:
                self.deployment.first.write(*line.split())
            except ErrorReply as error:  # the command is repeated if its reply is lost
                must("already exists" in str(error), f"{line}: {error}")
        for client in self._clients:
            client.use_indexes()

    def _create_feed(self) -> None:
        members = [node.access for node in self.deployment.nodes]
        connection = ClusterClient(members[0], members, patience_s=LIMIT_S, any_node=True)
        records = max(500, 50 * round(self._options.rate))  # those of about five minutes
        rule = ("PREFIX", values.FEED_PREFIX, "MAXLEN", records, "VALUES", 65536)
        connection.call("CHANGEFEED", "CREATE", STREAM, *rule)
        (feed,) = list_feeds(connection, near=STREAM.encode())
        all_keys = []
        for client in self._clients:
            keys = values.keys_of(client.name, values.KINDS, values.FEED_PREFIX, 1 + self._options.keys // 5)
            client.adopt(keys)
            all_keys += keys
        self._feed = FeedChecker(connection, feed, all_keys, self._recorder)

    # -- measurements

    def _counts(self) -> Counter[str]:
        counts = Counter(records=self._feed.records if self._feed else 0)
        for client in self._clients:
            counts.update(client.counts)
        return counts

    def _sample(self, over: threading.Event) -> None:
        times = self._clients[0].connections.times_ms
        while not over.wait(SAMPLE_EVERY_S):
            self._recorder.sample(
                programs=self.deployment.measure(),
                times_ms=[round(times.popleft(), 1) for _ in range(len(times))],
                counts=self._counts(),
            )

    # -- the end

    def _check_keys(self) -> None:
        """Require that the store has exactly the keys of the clients, and the feed exactly their writes."""
        self._stage("all keys are read")
        deployment = self.deployment
        for client in self._clients:
            client.check_at_rest()
        assert self._feed is not None
        self._feed.check_at_rest()
        keys = [key for client in self._clients for key in client.keys]
        expected = {STREAM, *(key.name for key in keys if key.step)}
        unchecked = {key.name for key in keys if key.is_spoiled or key.step_in_doubt == 1}
        time.sleep(2 * values.SHORT_LIFE_MS / 1000)
        found = self._stored_keys()
        if wrong := (expected ^ {*found}) - unchecked:
            self._recorder.violation(f"these keys are missing or should not exist: {sorted(wrong)[:20]}")
        if len(found) != len({*found}):
            self._recorder.violation("some keys are in two shards")
        for endpoint in deployment.node_endpoints:
            patient = endpoint._replace(timeout_s=LIMIT_S)
            with patient.connect(deployment.login(USER, PASSWORD)) as connection:
                (reply,) = connection.pipeline([("GET", "of another application")])
            if not str(reply).startswith("NOPERM"):
                self._recorder.violation(f"{endpoint.name} answers a forbidden read with {reply!r}")
        self._recorder.event(NOTE, f"{len(found):,} keys are checked, after {dict(self._counts())}")

    def _stored_keys(self) -> list[str]:
        return [
            name.decode() for shard in self.deployment.shards.values() for name in shard.write("KEYS", "*")
        ]

    def _check_restore(self) -> None:
        """Require that all nodes of each shard, and its restore from the archive, have the same digest."""
        self._stage("the archive is restored")
        deployment = self.deployment
        for proxy in deployment.proxies:
            deployment.stop(proxy, signal.SIGTERM)
        restored = deployment.directory / "restored"
        live = wait_for(partial(self._restore_newest, restored), "the logs stand still", LIMIT_S)
        deployment.restart_ended()
        deployment.kill_all()
        for name, shard in deployment.shards.items():
            with OfflineNode(restored / name) as copy, OfflineNode(shard.nodes[0].data_dir) as original:
                keyspace = copy.state().keyspace
                if self._options.shards:  # a restore gives the shards a new map, on purpose
                    # The map is settled, but a snapshot during the restore may have made the entry of
                    # `live` unreachable. So take the map from the node's newest state.
                    keyspace.tables.sharding = original.state().keyspace.tables.sharding
            digest = digest_of_keyspace(keyspace)
            text = f"the restore of {name} at entry {live[name].index:,} has the digest {digest.hex()}"
            if digest == live[name].digest:
                self._recorder.event(NOTE, f"{text}, as its three nodes have")
            else:
                self._recorder.violation(f"{text}, but its nodes have {live[name].digest.hex()}")
            deployment.offline_tool("verify", *(node.data_dir for node in shard.nodes), "-q")
        verified = deployment.offline_tool("archive", "verify", deployment.archive_url, "-q")
        self._recorder.event(NOTE, f"ironkv archive verify: {verified.strip()}")

    def _restore_newest(self, into: Path) -> dict[str, Manifest] | None:
        """Restore the archive, and return the live state of each shard; None if the two are of other entries.

        Even an idle cluster logs entries, for example when a session ends.
        """
        deployment = self.deployment
        live = {}
        for name, shard in deployment.shards.items():
            deployment.settle(name)
            states = [state_of(node) for node in shard.nodes]
            if len({state.index for state in states}) > 1:
                return None
            must(len({state.digest for state in states}) == 1, f"the nodes of {name} differ: {states}")
            live[name] = states[0]
            wait_until_archived(shard, states[0].index)
        shutil.rmtree(into, ignore_errors=True)
        into.mkdir()
        if self._options.shards:
            words = ["--cluster", "restored", "--address", f"{FIRST}/node1=127.0.0.1:6379:6380"]
            words += [word for name in live for word in ("--into", f"{name}/node1={into / name}")]
            results = ironkv("restore", deployment.archive_url, *words, "--json", "-q").json["shards"]
            indexes = {result["old_name"]: result["index"] for result in results}
        else:
            indexes = {FIRST: restore(deployment.archive_url, into / FIRST).json["index"]}
        if indexes != {name: state.index for name, state in live.items()}:
            return None
        return live

    def _check_logs(self) -> None:
        for path in sorted(self._recorder.directory.glob("*.log")):
            with path.open(errors="replace") as file:
                lines = [line for line in file if ALARMING.search(line)]
            if lines:
                self._recorder.violation(f"{path.name} has {len(lines)} lines such as: {lines[0].strip()}")


def wait_until_archived(shard: NodeSet, index: int) -> None:
    """Wait until the archive has the shard's log up to this entry. Raises NeverHappened."""

    def is_uploaded() -> bool:
        return int(mark_of(shard.wait_for_leader(LIMIT_S)).get("uploaded_index", 0)) >= index

    wait_for(is_uploaded, f"the archive has entry {index} of {shard.nodes[0].id}", LIMIT_S, 0.2)
