"""Sends the keys of `ironkv import` to a cluster in batches, and counts the results.

A key counts as imported if the cluster has it with the same value and expiry time as the file, no matter
which attempt wrote it. So any batch, or the whole import, can safely be repeated. To resume quickly after an
interruption, the import first checks which keys of a batch the cluster already has, and writes only the
others. It stops checking once at least half of a batch turns out to be missing or different. With shards, a
batch follows MOVED redirects until each key has reached its shard.
"""

import re
import time
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, count
from typing import Final

from ironkv.admin.client.access import Access
from ironkv.admin.client.cluster_client import ClusterClient, CommandAttempts
from ironkv.admin.client.connection import ErrorReply, InvalidReply, Reply
from ironkv.admin.client.outcomes import Outcome, outcome_of
from ironkv.cli.failure import Refused
from ironkv.cli.offline.key_listing import KeyName
from ironkv.cli.output import shown, warn
from ironkv.errors import LARGE_STREAM_NODE, WRITE_ABORTED
from ironkv.modules.json.state.large_documents import LargeDocuments, is_too_large
from ironkv.state.rdb import file, payload
from ironkv.state.rdb.formats.corrupt import Corrupt
from ironkv.state.rdb.formats.numbers import VERSION_72
from ironkv.state.slots import slot_of
from ironkv.state.types.value_types import type_of
from ironkv.state.types.values import Value

BATCH_KEYS: Final = 500
BATCH_BYTES: Final = 1 << 20
WHOLE_MAX: Final = 8 << 20
"""Maximum payload in bytes of a key that is sent as one command."""
PART_ITEMS: Final = 2_000
PART_BYTES: Final = 1 << 20
TIMEOUT_S: Final = 120.0
"""Seconds to wait for a leader."""
ANSWER_S: Final = 60.0
"""Seconds to wait for the replies to a batch."""
CLEANUP_S: Final = 5.0
"""Seconds that a failed import waits for the deletion of its temporary key."""

TEMPORARY: Final = b"ironkv-import:"
"""Prefix of a large key until all its parts are there."""
_is_there = re.compile(r"Library '(\w+)' already exists").search

Command = list[bytes]


class Interrupted(Exception):
    """A command with an unknown outcome that cannot be repeated alone."""


def client_for_import(access: Access) -> ClusterClient:
    """Return a client that sends each key to whichever node or shard accepts it."""
    return ClusterClient(access, patience_s=TIMEOUT_S, answer_s=ANSWER_S, any_node=True)


def check_is_node(cluster: ClusterClient) -> None:
    """Raise ErrorReply if the server is not IronKV. The old Redis would accept the keys, too."""
    (reply,) = run_batch(cluster, 0, [[b"RAFT", b"STATUS"]])
    if isinstance(reply, ErrorReply) and str(reply).startswith("ERR unknown command"):
        raise reply


def run_batch(cluster: ClusterClient, db: int, commands: Sequence[Command]) -> list[Reply]:
    """Run commands that are safe to repeat, and return their replies. Raises Refused."""
    try:
        return cluster.pipeline(commands, db=db)
    except (OSError, ErrorReply, InvalidReply) as error:
        raise _refusal(db, error) from error


def run_command(cluster: ClusterClient, *words: bytes, db: int = 0) -> Reply:
    """Run one command that is safe to repeat, and return its reply. An error reply raises Refused."""
    (reply,) = run_batch(cluster, db, [[*words]])
    if isinstance(reply, ErrorReply):
        raise Refused(f"{words[0].decode()}: {reply}")
    return reply


def _run_once(
    cluster: ClusterClient, db: int, commands: Sequence[Command], attempts: CommandAttempts
) -> list[Reply]:
    """Run commands in order that must not run twice, and return the replies. Raises Interrupted, Refused."""
    try:
        return cluster.pipeline(commands, db=db, repeatable=False, in_order=True, attempts=attempts)
    except (OSError, ErrorReply, InvalidReply) as error:
        if outcome_of(error) is Outcome.UNKNOWN:
            raise Interrupted from error
        raise _refusal(db, error) from error


def _refusal(db: int, error: Exception) -> Refused:
    if isinstance(error, ErrorReply):
        return Refused(f"database {db}: {error}")
    return Refused(str(error))


class Import:
    """Import of one file: sends the keys in batches and counts the results."""

    def __init__(self, cluster: ClusterClient, *, replace: bool) -> None:
        self.written = 0
        self.there_already = 0
        """Keys and libraries that were in the cluster as they are in the file."""
        self.different_keys: list[KeyName] = []
        """Keys that exist with other contents, and were not changed."""
        self.different_libraries: list[str] = []
        """Names of the function libraries that exist with other code, and were not changed."""
        self.expired = 0
        """Keys whose deadlines have passed. With `replace`, the cluster's keys of these names are deleted."""
        self.libraries = 0
        """Function libraries that were loaded."""
        self.too_large = LargeDocuments()
        """Documents that the cluster has refused. The import must fail if there are any."""
        self._cluster = cluster
        self._replace = replace
        self._batch: list[tuple[file.RdbKey, bytes]] = []
        """Keys with their payloads, all of the database `_db`."""
        self._size = 0
        self._db = 0
        self._compares_first = True
        """Whether the next keys are probably there already, because an earlier import was interrupted."""

    @property
    def keys(self) -> int:
        """Number of keys that are in the cluster."""
        return self.written + self.there_already

    @property
    def different(self) -> int:
        """Number of keys and libraries that were left out."""
        return len(self.different_keys) + len(self.different_libraries)

    def add(self, item: file.RdbKey) -> None:
        """Add a key to the batch, and send the batch if it is full. Raises Refused."""
        if item.deadline_ms is not None and item.deadline_ms <= 0:  # RESTORE would read that as no deadline
            self.expired += 1
            return
        if item.db != self._db:
            self.flush()
            self._db = item.db
        whole = payload.dump(item.value, VERSION_72)
        if len(whole) > WHOLE_MAX and parts(item.key, item.value) is not None:
            self.flush()
            self._add_in_parts(item)
            return
        self._batch.append((item, whole))
        self._size += len(whole) + len(item.key)
        if len(self._batch) >= BATCH_KEYS or self._size >= BATCH_BYTES:
            self.flush()

    def load(self, libraries: Iterable[bytes]) -> None:
        """Load function libraries. Raises Refused."""
        head = [b"FUNCTION", b"LOAD", *([b"REPLACE"] if self._replace else [])]
        for text in libraries:
            (reply,) = run_batch(self._cluster, 0, [[*head, text]])
            if isinstance(reply, ErrorReply) and (existing := _is_there(str(reply))):
                if self._has_library(text):
                    self.there_already += 1
                else:
                    self.different_libraries.append(existing[1])
            elif isinstance(reply, ErrorReply):
                raise Refused(f"a function library was rejected: {reply}")
            else:
                self.libraries += 1

    def _has_library(self, text: bytes) -> bool:
        (reply,) = run_batch(self._cluster, 0, [[b"FUNCTION", b"DUMP"]])
        return isinstance(reply, bytes) and text in payload.load_libraries(reply)

    def flush(self) -> None:
        """Send the batch. Raises Refused."""
        batch = self._batch
        self._batch = []
        self._size = 0
        if batch and self._compares_first:
            batch = self._without_equal(batch)
        options = [b"ABSTTL", *([b"REPLACE"] if self._replace else [])]
        commands = [
            [b"RESTORE", item.key, b"%d" % (item.deadline_ms or 0), whole, *options] for item, whole in batch
        ]
        there = []
        for each, reply in zip(batch, run_batch(self._cluster, self._db, commands), strict=True):
            if isinstance(reply, ErrorReply) and reply.code == "BUSYKEY":
                there.append(each)
            elif is_too_large(reply):
                item = each[0]
                self.too_large.add(item.db, item.key, type_of(item.value).length(item.value))
            elif _is_too_costly(reply) and parts(each[0].key, each[0].value) is not None:
                self._add_in_parts(each[0])
            elif isinstance(reply, ErrorReply):
                raise Refused(f"key {each[0].key!r} in database {self._db}: {reply}")
            elif each[0].deadline_ms is not None and each[0].deadline_ms <= 1000 * time.time():
                self.expired += 1
            else:
                self.written += 1
        if there:
            self.different_keys += (KeyName(item.db, item.key) for item, _ in self._without_equal(there))

    def _without_equal(self, batch: list[tuple[file.RdbKey, bytes]]) -> list[tuple[file.RdbKey, bytes]]:
        """Count the keys that are in the cluster as they are in the file, and return the others."""
        questions = [[name, item.key] for item, _ in batch for name in (b"DUMP", b"PEXPIRETIME")]
        replies = run_batch(self._cluster, self._db, questions)
        others = [
            each
            for each, dumped, deadline in zip(batch, replies[::2], replies[1::2], strict=True)
            if not _is_same(each[0], dumped, deadline)
        ]
        self.there_already += len(batch) - len(others)
        self._compares_first = 2 * len(others) < len(batch)
        return others

    def _add_in_parts(self, item: file.RdbKey) -> None:
        """Import a value that is too large for one RESTORE, using several commands such as RPUSH.

        The value is built under a temporary key and then renamed, so that clients never see it incomplete.
        These commands are not safe to repeat. So if the outcome of one is unknown, for example after a
        failover, the value is built again from the start.
        """
        attempts = CommandAttempts()
        while True:
            dumped, deadline, there = run_batch(
                self._cluster, item.db, [[name, item.key] for name in (b"DUMP", b"PEXPIRETIME", b"EXISTS")]
            )
            if _is_same(item, dumped, deadline):
                self.there_already += 1
                return
            if there and not self._replace:
                self.different_keys.append(KeyName(item.db, item.key))
                return
            try:
                is_written = self._write_in_parts(item, attempts)
            except Interrupted:
                continue
            except BaseException:
                self._delete_parts(item)
                raise
            if is_written:
                self.written += 1
            else:
                self.expired += 1
            return

    def _delete_parts(self, item: file.RdbKey) -> None:
        """Delete what a failed import has built of a large key, or else it could keep the memory full."""
        name = temporary_name(item.key)
        access = self._cluster.access
        try:  # the import's own connection may still be waiting for a reply
            with ClusterClient(access, patience_s=CLEANUP_S, answer_s=CLEANUP_S, any_node=True) as cluster:
                run_command(cluster, b"DEL", name, db=item.db)
        except Refused, OSError, ErrorReply:
            warn(f"the incomplete key db{item.db} {shown(name)} may be left: delete it, or repeat the import")

    def _write_in_parts(self, item: file.RdbKey, attempts: CommandAttempts) -> bool:
        """Build and rename a key. Return False if its deadline has passed, so that PEXPIREAT deletes it."""
        name = temporary_name(item.key)
        end = [[b"RENAME" if self._replace else b"RENAMENX", name, item.key]]
        if item.deadline_ms is not None:
            end.insert(0, [b"PEXPIREAT", name, b"%d" % item.deadline_ms])
        building = parts(name, item.value)
        assert building is not None
        # The key is renamed only after all its parts have succeeded.
        for batch in chain([[[b"DEL", name]]], _in_batches(building), ([command] for command in end)):
            replies = _run_once(self._cluster, item.db, batch, attempts)
            if (reply := next((each for each in replies if isinstance(each, ErrorReply)), None)) is None:
                continue
            if item.deadline_ms is None or str(reply) != "ERR no such key":
                raise Refused(f"key {item.key!r} in database {item.db}: {reply}")
            if self._replace:  # as RESTORE does with a deadline in the past
                run_batch(self._cluster, item.db, [[b"DEL", item.key]])
            return False
        return True


def _is_too_costly(reply: Reply) -> bool:
    """Return whether the leader has refused a RESTORE because loading the value at once takes too long.

    No size can predict that. It depends on the type of the value, on the leader's CPU and on its settings.
    """
    return isinstance(reply, ErrorReply) and str(reply).startswith((WRITE_ABORTED, LARGE_STREAM_NODE))


def _in_batches(commands: Iterable[Command]) -> Iterator[list[Command]]:
    """Yield pipelines of about the size of one part. A stream needs a command for each of its entries."""
    batch: list[Command] = []
    words = 0
    size = 0
    for command in commands:
        batch.append(command)
        words += len(command)
        size += sum(map(len, command))
        if words >= PART_ITEMS or size >= PART_BYTES:
            yield batch
            batch = []
            words = 0
            size = 0
    if batch:
        yield batch


def temporary_name(key: bytes) -> bytes:
    """Return the temporary key under which a large value is built, before it is renamed to `key`.

    The name has a hash tag that puts it in the same slot as `key`, because RENAME cannot cross slots.
    """
    slot = slot_of(key)
    tag = next(tag for tag in (b"%d" % number for number in count()) if slot_of(tag) == slot)
    return b"%b{%b}%b" % (TEMPORARY, tag, key)


def _is_same(item: file.RdbKey, dumped: object, deadline: object) -> bool:
    """Return whether a key's DUMP and PEXPIRETIME show the value and the deadline of the file."""
    if not isinstance(dumped, bytes) or deadline != (-1 if item.deadline_ms is None else item.deadline_ms):
        return False
    if dumped == payload.dump(item.value):
        return True
    try:
        value = payload.load(dumped)
    except Corrupt:
        return False
    value_type = type_of(value)
    return value_type is type_of(item.value) and value_type.are_equal(value, item.value)


def longest_argument(item: file.RdbKey) -> int:
    """Return the bytes of the longest argument that an import sends for a key."""
    whole = payload.dump(item.value, VERSION_72)
    building = parts(item.key, item.value) if len(whole) > WHOLE_MAX else None
    return max(map(len, chain.from_iterable(building or [[item.key, whole]])))


def parts(key: bytes, value: Value) -> Iterator[list[bytes]] | None:
    """Return commands that build a large value in parts, or None if its type needs a single RESTORE."""
    return type_of(value).import_commands(key, value, PART_ITEMS, PART_BYTES)
