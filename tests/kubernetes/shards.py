"""The steps of "With shards" in docs/guides/kubernetes.md, while a client of Redis Cluster writes."""

from __future__ import annotations

import json
import secrets
import tempfile
import time
from collections.abc import Iterable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

import pytest

from ironkv.admin.client.connection import Client, ErrorReply, ProtocolFault, info
from tests.admin.archive.s3 import S3Server
from tests.kubernetes.api import ADDRESS, run
from tests.kubernetes.steps import Operator, Release, Writer, until

SUFFIXES: Final = ("", "-shard2", "-shard3")
REDIRECT: Final = {"onFollowerWrite": "redirect"}


def call_all(release: Release, commands: Iterable[tuple[str, ...]]) -> Iterator[Any]:
    """Send each command to the service, follow MOVED, and yield its reply."""
    with ExitStack() as stack:
        clients: dict[str, Client] = {"": stack.enter_context(release.connect())}
        for command in commands:
            pod = ""
            for _ in range(100):
                try:
                    yield clients[pod].call(*command)
                    break
                except ErrorReply as error:
                    if error.code != "MOVED":
                        raise
                    time.sleep(0.05 if pod else 0)  # the shards disagree for a moment after a move
                    pod = str(error).split()[2].partition(".")[0]
                if pod not in clients:
                    clients[pod] = stack.enter_context(release.connect(release.get("pods", pod)))
            else:
                raise ErrorReply(f"MOVED without an end: {command}")


class ClusterWriter(Writer):
    """Writer that follows MOVED."""

    def run(self) -> None:
        while not self.stop.wait(0.5):
            keys = [secrets.token_hex(8) for _ in range(10)]
            replies = call_all(self._release, (("SET", key, "1") for key in keys))
            try:
                for _, key in zip(replies, keys, strict=True):
                    self.keys.append(key)
            except (OSError, ErrorReply, ProtocolFault) as error:
                self.errors.append(f"{time.strftime('%X')} {error!r}")


class ShardOperator(Operator):
    """The steps."""

    NAMES = tuple(name + suffix for name in ("shop", "copy") for suffix in SUFFIXES)

    def _ironkv(self, release: Release, words: str) -> str:
        tls = f"--tls --cacert /etc/ironkv/tls/ca.crt --sni {release.name}.{self.namespace}.svc"
        script = f"IRONKV_PASSWORD=$IRONKV_SERVER_REQUIREPASS ironkv {words} {tls}"
        return release.kubectl("exec", f"{release.name}-0", "--", "sh", "-c", script)

    def _slots(self, release: Release) -> list[int]:
        return [each["slots"] for each in json.loads(self._ironkv(release, "status --json"))["shards"]]

    def _wait_for_job(self, release: Release) -> None:
        selector = f"--selector=app.kubernetes.io/instance={release.name},ironkv/job=add-shards"
        release.kubectl("wait", "--for=condition=Complete", "--timeout=400s", "job", selector)

    def _check_keys(self, release: Release, keys: list[str]) -> None:
        assert [*call_all(release, (("EXISTS", key) for key in keys))] == [1] * len(keys), "writes are lost"

    def install(self, **more: str) -> None:
        self.writer = ClusterWriter(self.shop)
        super().install(**REDIRECT, **more)
        until(lambda: len(self.writer.keys) >= 100, "some writes")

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
        until(
            lambda: all(has(each, "persistence", "ironkv_archive0", "name=") for each in SUFFIXES), "archives"
        )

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
        keys = [*self.writer.keys]
        folder = self._back_up("last")
        self.writer.stop.set()
        self.writer.join()
        self._check_keys(self.shop, self.writer.keys)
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
        assert not operator.writer.errors, "\n".join(operator.writer.errors)


if __name__ == "__main__":
    main()
