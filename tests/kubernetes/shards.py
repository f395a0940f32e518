"""The steps of "On Kubernetes" in ironkv/modules/shards/README.md, while a client of Redis Cluster writes."""

import json
import tempfile
import time
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Final

import pytest

from ironkv.admin.client.connection import Argument, ErrorReply, Reply, info
from tests.kubernetes.api import ADDRESS, run
from tests.kubernetes.steps import WRITES, Operator, Release, until
from tests.modules.archive.s3 import S3Server
from tests.support.write_load import WriteLoad

SUFFIXES: Final = ("", "-shard2", "-shard3")
REDIRECT: Final = {"onFollowerWrite": "redirect"}


class PodConnections:
    """Connections to the service, and to each pod that MOVED names. Those names resolve only within pods."""

    def __init__(self, release: Release) -> None:
        self._release = release
        self._clients = {"": release.connect()}

    def call(self, *command: Argument) -> Reply:
        """Send a command to the service, and follow MOVED."""
        pod = ""
        for _ in range(100):
            try:
                return self._clients[pod].call(*command)
            except ErrorReply as error:
                if error.code != "MOVED":
                    raise
                time.sleep(0.05 if pod else 0)  # the shards disagree for a moment after a move
                pod = str(error).split()[2].partition(".")[0]
            if pod not in self._clients:
                self._clients[pod] = self._release.connect(self._release.get("pods", pod))
        raise ErrorReply(f"MOVED without an end: {command}")

    def close(self) -> None:
        for client in self._clients.values():
            client.close()


class ShardOperator(Operator):
    """The steps."""

    def _ironkv(self, release: Release, words: str) -> str:
        script = f"IRONKV_PASSWORD=$IRONKV_SERVER_REQUIREPASS ironkv {words}"
        return release.kubectl("exec", f"{release.name}-0", "--", "sh", "-c", script)

    def _slots(self, release: Release) -> list[int]:
        return [each["slots"] for each in json.loads(self._ironkv(release, "status --json"))["shards"]]

    def _wait_for_job(self, release: Release) -> None:
        selector = f"--selector=app.kubernetes.io/instance={release.name},ironkv/job=add-shards"
        release.kubectl("wait", "--for=condition=Complete", "--timeout=400s", "job", selector)

    def _check_keys(self, release: Release, keys: list[str]) -> None:
        with closing(PodConnections(release)) as pods:
            assert [key for key in keys if not pods.call("EXISTS", key)] == [], "writes are lost"

    def install(self, **more: str) -> None:
        self.load = WriteLoad([partial(PodConnections, self.shop)], pattern=WRITES)
        super().install(**REDIRECT, **more)
        until(lambda: self.load.acknowledged >= 100, "some writes")

    def grow_to_three_shards(self) -> None:
        before = [pod["metadata"]["uid"] for pod in self.shop.pods()]
        self.shop.upgrade({"shards": 3})
        self._wait_for_job(self.shop)
        assert sorted(self._slots(self.shop)) == [5461, 5461, 5462]
        assert [pod["metadata"]["uid"] for pod in self.shop.pods()] == before, "pods have restarted"

        def has(suffix: str, section: str, field: str, value: str) -> bool:
            pod = self.shop.get("pods", f"shop{suffix}-0")
            return value in info(self.shop.call("INFO", section, pod=pod)).get(field, "")

        until(lambda: all(has(each, "raft", "raft_role", "leader") for each in SUFFIXES[1:]), "the leaders")
        for suffix in SUFFIXES:
            until(partial(has, suffix, "persistence", "ironkv_archive0", "name="), "the mark of an archive")
            is_empty = partial(has, suffix, "persistence", "ironkv_archive0", "uploaded_index=0,")
            until(lambda is_empty=is_empty: not is_empty(), "its first snapshot")

    def shrink_to_two_shards(self) -> None:
        with pytest.raises(RuntimeError, match="ironkv-shard3 is still part of the cluster"):
            self.shop.helm("upgrade", {"shards": 2})
        assert len(self._slots(self.shop)) == 3
        self._ironkv(self.shop, "shards remove ironkv-shard3 --yes")
        self.shop.upgrade({"shards": 2})
        until(lambda: not self.shop.get("pods", "shop-shard3-0"), "the end of the third shard")
        self._wait_for_job(self.shop)
        assert self._slots(self.shop) == [8192, 8192]

    def back_up_and_restore(self) -> None:
        keys = self.load.written_keys()
        folder = self._back_up("last")
        self.load.stop()
        self._check_keys(self.shop, self.load.written_keys())
        run("helm", "uninstall", "shop", "-n", self.namespace)
        source = {"restore.from": folder, "restore.claim": "shop-backup"}
        self.copy.install({**REDIRECT, **source, "shards": 2, "founders": 1})
        self.copy.kubectl("wait", "--for=condition=Complete", "--timeout=200s", "job/copy-restore")
        self.copy.upgrade({"restore.from": ""})
        self._wait_for_job(self.copy)
        self._check_keys(self.copy, keys)
        run("helm", "uninstall", "copy", "-n", self.namespace)


def main() -> None:
    with tempfile.TemporaryDirectory(dir=Path.home()) as folder, S3Server(Path(folder), ADDRESS) as s3:
        operator = ShardOperator(s3)
        began = time.monotonic()
        for step in (
            operator.install, operator.grow_to_three_shards, operator.shrink_to_two_shards,
            operator.back_up_and_restore,
        ):  # fmt: skip
            step()
            operator.report(step.__name__, began)
        assert not operator.load.errors, operator.load.errors


if __name__ == "__main__":
    main()
