"""What the tests of archives share."""

import contextlib
import io
import json
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

from ironkv.admin.client.access import Access
from ironkv.admin.client.cluster_client import ClusterClient
from ironkv.admin.client.connection import ErrorReply, info
from ironkv.admin.diagnosis.node_status import fields
from ironkv.cli.__main__ import main
from ironkv.modules.archive.store.bucket import Bucket
from ironkv.modules.archive.store.maintenance import RetentionPolicy
from ironkv.modules.archive.store.objects import Archive
from ironkv.modules.archive.store.source import Source
from ironkv.modules.archive.store.uploader import Uploader
from ironkv.storage.snapshots.store import Manifest
from ironkv.testing import Node, wait_for


class Ran(NamedTuple):
    status: int
    out: str
    err: str

    @property
    def json(self) -> Any:
        assert self.status == 0, self.out + self.err
        return json.loads(self.out)


def ironkv(*words: object) -> Ran:
    """Run a command line in this process."""
    out = io.StringIO()
    err = io.StringIO()
    with contextlib.redirect_stdout(out), contextlib.redirect_stderr(err):
        status = main([*map(str, words)])
    return Ran(status, out.getvalue(), err.getvalue())


def at_owner(node: Access, *words: Any) -> Any:
    """Run a command, and follow MOVED. redis-py leaves sockets to the garbage collector after a redirect."""
    with ClusterClient(node, any_node=True) as client:
        return client.call(*words, repeatable=False)


def restore(url: str, into: Path, *words: object) -> Ran:
    return ironkv("restore", url, "--cluster", "restored", "--into", f"node1={into}", "--json", "-q", *words)


def uploader_of(
    url: str, node: Node, policy: RetentionPolicy | None = None, recipients: Sequence[Any] = ()
) -> Uploader:
    archive = Archive(Bucket(url, create=True), recipients=recipients)
    uploader = Uploader(archive, lambda: Source([Access(node.host, node.port)]), policy or RetentionPolicy())
    uploader.maintenance.wait_for_entries = uploader.upload
    return uploader


def catch_up(uploader: Uploader) -> None:
    while not uploader.upload():
        pass


def start_uploader(url: str, nodes: Sequence[Node], log: Path, *words: str) -> subprocess.Popen[bytes]:
    """Start `ironkv archive` as a process."""
    others = [word for node in nodes[1:] for word in ("--node", node.address)]
    command = [sys.executable, "-m", "ironkv.cli", "archive", url, "-p", str(nodes[0].port), *others, *words]
    with log.open("ab") as out:
        return subprocess.Popen(command, stdout=out, stderr=out)


def state_of(node: Node) -> Manifest:
    """Return the index and the digest of a node's state, as the node itself computes it."""
    found: list[Any] = []

    def is_taken() -> bool:
        with contextlib.suppress(ErrorReply, OSError), node.connect(timeout=120) as client:
            found.append(client.call("IRONKV", "BACKUP"))
        return bool(found)

    wait_for(is_taken, "a snapshot", 120)
    return Manifest.unpacked(found[0][0])


def mark_of(node: Node) -> dict[str, str]:
    """Return what a node reports about its first archive; nothing if it has none."""
    with node.connect() as client:
        return fields(info(client.call("INFO", "persistence")).get("ironkv_archive0", ""))
