"""The stages of one long run, and the checks at its end."""

from __future__ import annotations

import argparse
import contextlib
import re
import shutil
import signal
import threading
import time
from collections import Counter
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from random import Random
from typing import Final

from ironkv import __version__
from ironkv.admin.client.cluster_client import ClusterClient
from ironkv.admin.client.connection import ErrorReply
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.modules.feeds.client import list_feeds
from ironkv.state.keyspace.slot_codec import digest_of_keyspace
from ironkv.state.tables import feature_level
from ironkv.storage.snapshots.store import Manifest
from ironkv.testing import NodeSet, wait_for
from tests.chaos.network import Network
from tests.long_run import attacker, values
from tests.long_run.attacks import Attack
from tests.long_run.clients import LIMIT_S, CheckingClient, Connections, Endpoint, FeedChecker, start_thread
from tests.long_run.deployment import FIRST, Deployment
from tests.long_run.faults import Faults
from tests.long_run.hostile import HostileClient
from tests.long_run.recording import COMPLETE, FAULTS_BEGIN, FAULTS_END, NOTE, QUIET_END, STAGE, Recorder
from tests.modules.archive.helpers import Ran, ironkv, mark_of, restore, state_of
from tests.sim.checks import must
from tests.upgrade import PREVIOUS_LEVEL, PREVIOUS_VERSION

CLIENTS: Final = 4
SAMPLE_EVERY_S: Final = 2.0
TERMS_EVERY_S: Final = 3.0
USER: Final = "app"
PASSWORD: Final = "password of the application"
STREAM: Final = "app:{feed}changes"
ALARMING: Final = re.compile(r"Traceback \(most recent|CRITICAL|MemoryError|internal error|differs? at entry")
"""Words in a log that no fault of this run explains."""


class LongRun:
    """One run. A violation is recorded, and the run goes on if it can; otherwise AssertionError is raised."""

    def __init__(
        self,
        stack: contextlib.ExitStack,
        recorder: Recorder,
        options: argparse.Namespace,
        network: Network | None = None,
    ) -> None:
        self._recorder = recorder
        self._options = options
        self._chance = Random(options.seed)
        self.deployment = Deployment(
            stack,
            recorder,
            60 * options.minutes,
            is_sharded=options.shards,
            has_containers=options.containers,
            network=network,
        )
        self._clients: list[CheckingClient] = []
        self._feed: FeedChecker | None = None
        self._hostile: HostileClient | None = None
        self._threads: list[threading.Thread] = []
        self.cut_short = threading.Event()
        """If it is set, the present fault is the last one, and the time without faults ends, too."""
        self._over = threading.Event()
        stack.callback(self._over.set)

    def run(self) -> None:
        self._start_previous_version()
        self._upgrade()
        self._switch_everything_on()
        self._start_hostile_client(self._options.attacks)
        self._stage(FAULTS_BEGIN)
        Faults(self.deployment, self._recorder, self._chance).run(60 * self._options.minutes, self.cut_short)
        self._stage(FAULTS_END)
        self._run_without_faults(60 * self._options.quiet_minutes)
        self._stage(QUIET_END)
        self._check_keys()
        self._check_restore()
        self._stage(COMPLETE)

    def _stage(self, text: str) -> None:
        self._recorder.event(STAGE, text)

    # -- the upgrade

    def _start_previous_version(self) -> None:
        self._stage(f"three nodes of {PREVIOUS_VERSION} start")
        first = self.deployment.start_shard(FIRST, is_previous_version=True)
        self._wait_for_version(PREVIOUS_VERSION, PREVIOUS_LEVEL)
        self._start_clients(first)

    def _start_clients(self, first: NodeSet) -> None:
        deployment = self.deployment
        first.write("ACL", "SETUSER", USER, "on", f">{PASSWORD}", "~app:*", "+@all", "-@admin", "-@dangerous")
        deployment.announce(first)
        for number in range(CLIENTS):
            chance = Random(self._chance.random())
            endpoints = partial(self._endpoints, is_timed=number == 0)
            connections = Connections(deployment.login(USER, PASSWORD), endpoints, chance)
            client = CheckingClient(f"client{number}", connections, self._recorder, chance)
            client.adopt(values.keys_of(client.name, values.OLD_KINDS, "app:", self._options.keys))
            self._clients.append(client)
            work = partial(client.run, CLIENTS / self._options.rate, self._over)
            self._threads.append(start_thread(client.name, work, self._recorder))
        self._threads.append(start_thread("the sampler", self._sample, self._recorder))
        self._wait_for_keys()

    def _endpoints(self, *, is_timed: bool) -> list[Endpoint]:
        """Return where a client may ask. The timed one stays with the first proxy, as an application does."""
        deployment = self.deployment
        if is_timed and deployment.proxy_endpoints:
            return deployment.proxy_endpoints[:1]
        return deployment.node_endpoints + deployment.proxy_endpoints

    def _wait_for_keys(self) -> None:
        wait_for(lambda: not any(each.uncreated for each in self._clients), "all keys exist", LIMIT_S, 0.1)

    def _wait_for_writes(self) -> None:
        goal = self._counts()["writes"] + 2 * self._options.rate
        wait_for(lambda: self._counts()["writes"] >= goal, "writes are acknowledged", LIMIT_S, 0.1)

    def _wait_for_version(self, version: str, level: int) -> None:
        def have_it() -> bool:
            return all(
                facts is not None
                and facts.all["ironkv_version"].partition("+")[0] == version
                and facts.all["raft_feature_level"] == str(level)
                for facts in self.deployment.first.facts().values()
            )

        wait_for(have_it, f"all nodes run {version} at feature level {level}", LIMIT_S, 0.2)

    def _upgrade(self) -> None:
        for node in self.deployment.first.nodes:
            self._wait_for_writes()
            self._stage(f"{node.id} is upgraded")
            self.deployment.upgrade(node)
        self._wait_for_version(__version__, feature_level.LEVEL)

    def _switch_everything_on(self) -> None:
        deployment = self.deployment
        for node in deployment.first.nodes:
            self._stage(f"{node.id} restarts with an archive")
            deployment.switch_features_on(node)
        self._use_all_features()

    def _use_all_features(self) -> None:
        deployment = self.deployment
        self._stage("two proxies start")
        deployment.start_proxy()
        deployment.start_proxy()
        if self._options.shards:
            self._add_shard()
        else:
            self._create_indexes()
        self._stage("Bloom filters and the change feed begin")
        self._start_feed()
        for client in self._clients:
            client.adopt(values.keys_of(client.name, values.NEW_KINDS, "app:", self._options.keys))
        self._wait_for_keys()

    def _add_shard(self) -> None:
        self._stage("a second shard is added")
        deployment = self.deployment
        second = deployment.start_shard("shard2", is_previous_version=False)
        _require(deployment.tool("shards", "add", second.nodes[0].address, "--yes"))
        deployment.announce(second)
        _require(deployment.tool("shards", "rebalance", "--yes", "--quiet"))

    def _create_indexes(self) -> None:
        self._stage("two indexes are created")
        for line in values.INDEXES:
            try:
                self.deployment.first.write(*line.split())
            except ErrorReply as error:  # the command is repeated if its reply is lost
                must("already exists" in str(error), f"{line}: {error}")
        for client in self._clients:
            client.use_indexes()

    def _start_feed(self) -> None:
        members = [node.access for node in self.deployment.nodes]
        connection = ClusterClient(members[0], members, patience_s=LIMIT_S, any_node=True)
        records = max(500, 50 * round(self._options.rate))  # those of about five minutes
        rule = ("PREFIX", values.FEED_PREFIX, "MAXLEN", records, "VALUES", 65536)
        connection.call("CHANGEFEED", "CREATE", STREAM, *rule)
        (feed,) = list_feeds(connection, near=STREAM.encode())
        kinds = values.OLD_KINDS + values.NEW_KINDS
        all_keys = []
        for client in self._clients:
            keys = values.keys_of(client.name, kinds, values.FEED_PREFIX, 1 + self._options.keys // 5)
            client.adopt(keys)
            all_keys += keys
        self._feed = FeedChecker(connection, feed, all_keys, self._recorder)
        work = partial(self._feed.run, self._over)
        self._threads.append(start_thread("the reader of the feed", work, self._recorder))

    # -- the hostile client

    def _start_hostile_client(self, attacks: Sequence[Attack]) -> None:
        self.deployment.first.write("ACL", "SETUSER", attacker.USER, *attacker.RULES)
        self._hostile = HostileClient(self.deployment, self._recorder, Random(self._chance.random()), attacks)
        work = partial(self._hostile.run, self._over)
        self._threads.append(start_thread("the hostile client", work, self._recorder))

    def _run_without_faults(self, duration_s: float) -> None:
        """Let all clients go on for so long, and then stop them. Each election is a violation."""
        terms = self._settled_terms()
        end = time.monotonic() + duration_s
        while time.monotonic() < end and not self.cut_short.wait(TERMS_EVERY_S):
            terms = self._check_terms(terms)
        self._stop_clients()
        self._check_terms(terms)

    def _settled_terms(self) -> dict[str, int]:
        """Wait until each shard has a leader, and return the terms by the names of the shards."""
        deployment = self.deployment
        return {
            name: wait_for(deployment.settle(name).facts, f"the leader of {name} answers", LIMIT_S).term
            for name in deployment.shards
        }

    def _check_terms(self, before: dict[str, int]) -> dict[str, int]:
        """Report the elections since `before`, and return the present terms. Each election raises a term."""
        assert self._hostile is not None
        attack = self._hostile.latest
        terms = self._settled_terms()
        for name, term in terms.items():
            if term != before[name]:
                self._recorder.violation(
                    f"{name} has had an election without a fault (term {before[name]} to {term}), "
                    f"during or after the attack {attack}"
                )
        return terms

    def _stop_clients(self) -> None:
        self._over.set()
        for thread in self._threads:
            thread.join()

    # -- measurements

    def _counts(self) -> Counter[str]:
        counts = Counter(records=self._feed.records if self._feed else 0)
        for client in self._clients:
            counts.update(client.counts)
        return counts

    def _present_attack(self) -> str | None:
        return self._hostile.present if self._hostile else None

    def _sample(self) -> None:
        times = self._clients[0].connections.times_ms
        while not self._over.wait(SAMPLE_EVERY_S):
            attack = self._present_attack()
            programs = self.deployment.measure()
            self._recorder.sample(
                attack=attack or self._present_attack(),
                programs=programs,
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
        shards = self.deployment.shards.values()
        return [name.decode() for shard in shards for name in shard.write("KEYS", "*")]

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
                    keyspace.tables.sharding = original.state(live[name].index).keyspace.tables.sharding
            digest = digest_of_keyspace(keyspace)
            text = f"the restore of {name} at entry {live[name].index:,} has the digest {digest.hex()}"
            if digest == live[name].digest:
                self._recorder.event(NOTE, f"{text}, as its three nodes have")
            else:
                self._recorder.violation(f"{text}, but its nodes have {live[name].digest.hex()}")
            _require(ironkv("verify", *(node.data_dir for node in shard.nodes), "-q"))
        verified = ironkv("archive", "verify", deployment.archive_url, "-q")
        _require(verified)
        self._recorder.event(NOTE, f"ironkv archive verify: {verified.out.strip()}")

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
            wait_for(partial(_is_uploaded, shard, states[0].index), f"{name} is archived", LIMIT_S, 0.2)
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

    def check_logs(self) -> None:
        for path in sorted(self._recorder.directory.glob("*.log")):
            with path.open(errors="replace") as file:
                lines = [line for line in file if ALARMING.search(line)]
            if lines:
                self._recorder.violation(f"{path.name} has {len(lines)} lines such as: {lines[0].strip()}")


def _require(ran: Ran) -> None:
    must(ran.status == 0, ran.out + ran.err)


def _is_uploaded(shard: NodeSet, index: int) -> bool:
    return int(mark_of(shard.wait_for_leader(LIMIT_S)).get("uploaded_index", 0)) >= index
