"""The main program of the uploader that a leader runs as a child process, to back up its log continuously.

`modules.archive.node.uploader_supervisor` starts this process, and describes the socket through which it
reaches the node. The child archives only the log of that node. In a sharded cluster, the leader of each shard
has its own child.
"""

import ctypes
import logging
import os
import select
import signal
import socket
import sys
import threading
from contextlib import closing, suppress
from pathlib import Path
from typing import Final, NoReturn

import msgspec

from ironkv import exit_status
from ironkv.config.settings import ArchiveSection, LogSection
from ironkv.errors import FatalError
from ironkv.modules.archive.store import encryption
from ironkv.modules.archive.store.bucket import Bucket
from ironkv.modules.archive.store.catalog import UNLIMITED
from ironkv.modules.archive.store.encryption import Keys
from ironkv.modules.archive.store.maintenance import RetentionPolicy
from ironkv.modules.archive.store.objects import Archive
from ironkv.modules.archive.store.shards import open_shard_folder
from ironkv.modules.archive.store.source import ParentNode, Source
from ironkv.modules.archive.store.uploader import Uploader, on_termination
from ironkv.system import log_format
from ironkv.system.user_input import read_text

log = logging.getLogger("ironkv.modules.archive.store.child")

HEARTBEAT_S: Final = 1.0
PR_SET_PDEATHSIG: Final = 1


class Orders(msgspec.Struct):
    """The only argument of the process, as JSON. It holds no secret."""

    control: int
    """File descriptor of the control socket."""
    name: str
    """Name under which the node knows the archive."""
    shard: str
    """Name of the node's shard; empty for the first one, and without shards."""
    archive: ArchiveSection
    log: LogSection


def main() -> int:
    orders = msgspec.json.decode(sys.argv[1], type=Orders)
    control = socket.socket(fileno=orders.control)
    _bind_to_node(control)
    log_format.begin(orders.log.level, orders.log.format, orders.log.file)
    node = ParentNode("the local node", 0, control=control)
    try:
        with closing(_uploader(orders, node)) as uploader:
            on_termination(uploader.stopping.set)
            signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])  # the supervisor has blocked it
            uploader.run(orders.archive.interval_ms / 1000)
    except (OSError, FatalError) as error:
        log.error("the archive uploader is exiting: %s", error)
        with closing(Source([node])) as source:
            source.tell(orders.name, "FAILED", str(error))
        return exit_status.UNAVAILABLE
    return 0


def _bind_to_node(control: socket.socket) -> None:
    """Make sure that this process exits with the node, and that the OOM killer prefers it to the node."""
    if sys.platform == "linux":
        # The thread below cannot run in a stopped process. It covers a node that has exited already.
        ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
        with suppress(OSError):
            Path("/proc/self/oom_score_adj").write_text("1000")
    # In a background process group, a line of the log on a terminal could stop the process.
    signal.signal(signal.SIGTTOU, signal.SIG_IGN)

    def beat() -> NoReturn:
        poll = select.poll()
        poll.register(control, select.POLLIN)
        with suppress(OSError):
            control.sendall(b".")
            while not poll.poll(1000 * HEARTBEAT_S):  # the node sends nothing, so an event means EOF
                control.sendall(b".")
        os._exit(exit_status.FAILED)

    threading.Thread(target=beat, name="heartbeat", daemon=True).start()


def _uploader(orders: Orders, node: ParentNode) -> Uploader:
    settings = orders.archive
    keys = _recipients(settings)
    bucket = Bucket(settings.url, create=True)
    if orders.shard:
        with closing(Source([node], shard=orders.shard)) as source:
            source.read(UNLIMITED)
            bucket = open_shard_folder(bucket, orders.shard, source, keys)
    policy = RetentionPolicy(settings.snapshot_every_s, settings.keep_days)
    return Uploader(Archive(bucket, recipients=keys), lambda: Source([node], shard=orders.shard), policy)


def _recipients(settings: ArchiveSection) -> Keys:
    """Return the public keys of the settings. Raises OSError."""
    texts = {}
    if settings.recipients:
        texts["archive.recipients"] = settings.recipients.replace(",", "\n")
    if settings.recipients_file:
        texts[settings.recipients_file] = read_text(settings.recipients_file)
    keys: list[object] = []
    for source, text in texts.items():
        try:
            keys += encryption.recipients(text)
        except ValueError as error:
            raise OSError(f"{source}: {error}") from None
    return keys


if __name__ == "__main__":
    sys.exit(main())
