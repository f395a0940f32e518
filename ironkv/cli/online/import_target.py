"""Cluster into which keys are imported: finds the leader, and sends a batch again if its outcome is unknown.

A key is in the cluster if it has the value and the deadline that the file has, no matter which attempt wrote
it. So every batch can be repeated, and so can the whole import. As long as most keys are there already, the
import compares a batch with the cluster before it writes. With shards, a batch follows MOVED from one shard
to the next until each key has reached its owner.
"""

from __future__ import annotations

import contextlib
import re
import time
from collections import deque
from collections.abc import Iterable, Iterator
from dataclasses import replace
from itertools import chain, count
from typing import Final

from ironkv.admin.client.access import Access, Unreachable
from ironkv.admin.client.connection import Client, ErrorReply, ProtocolFault, mapped, maps
from ironkv.admin.client.repeated import RepeatedCommands, is_final
from ironkv.cli.failure import Refused
from ironkv.cli.offline.key_listing import field_deadlines
from ironkv.state.rdb import file, payload
from ironkv.state.rdb.corrupt import Corrupt
from ironkv.state.rdb.values import VERSION_72
from ironkv.state.slots import slot_of
from ironkv.state.types.hashes import Hash
from ironkv.state.types.sets import Set
from ironkv.state.types.value_types import type_of
from ironkv.state.types.values import Value, type_name

BATCH_KEYS: Final = 500
BATCH_BYTES: Final = 1 << 20
WHOLE_MAX: Final = 8 << 20
"""Maximum payload in bytes of a key that is sent as one command."""
PART_ITEMS: Final = 2_000
PART_BYTES: Final = 1 << 20
TIMEOUT_S: Final = 120.0
"""Seconds to wait for a leader."""
CLIENT_TIMEOUT_S: Final = 60.0
RETRY_S: Final = 0.2

NOTHING_DONE: Final = ("NOTLEADER", "MOVED", "READONLY", "CLUSTERDOWN", "TRYAGAIN", "LOADING")
UNKNOWN: Final = "UNKNOWN"
"""Code of the error for a write that may or may not have happened."""
TEMPORARY: Final = b"ironkv-import:"
"""Prefix of a large key until all its parts are there."""
_is_there = re.compile(r"Library '\w+' already exists").search
_leader_in = re.compile(r"(?:the leader is (\S+) at|^MOVED \d+) (\S+):(\d+)(?: |$)").search

Command = list[bytes]


class Interrupted(Exception):
    """Commands with an unknown outcome that cannot be repeated alone."""


class Cluster:
    """Connection to the current leader, with a selected database. It outlives the leader."""

    def __init__(self, way: Access) -> None:
        self._way = way
        self._nodes = deque([way])
        """Nodes to ask for the leader, the next one first."""
        self._client: Client | None = None
        self._has_worked = False
        """Whether a node has accepted the password and answered."""
        self._db = 0
        self._give_up = 0.0
        self._term = 0
        """Term of the connected node. If the user may not ask for it, each connection has a new one."""
        self._interrupted: tuple[list[Command], RepeatedCommands] = ([], RepeatedCommands())
        """Commands that have raised Interrupted last, and their attempts. The caller may send them again."""

    def run(self, db: int, commands: list[Command], *, repeatable: bool = True) -> list[object]:
        """Run commands and return the replies in order. Raises Refused.

        Commands that had no effect are sent again, to the leader. If the outcome is unknown, `repeatable`
        commands are sent again, too. Otherwise, this raises Interrupted. It raises Refused once two
        leaders were lost while they ran the commands.
        """
        earlier, repeated = self._interrupted
        if commands != earlier:
            repeated = RepeatedCommands()
        try:
            return self._run(db, commands, repeated, repeatable=repeatable)
        except Interrupted:
            self._interrupted = (commands, repeated)
            raise

    def _run(
        self, db: int, commands: list[Command], repeated: RepeatedCommands, *, repeatable: bool
    ) -> list[object]:
        replies: list[object] = [None] * len(commands)
        waiting = list(range(len(commands)))
        self._give_up = time.monotonic() + TIMEOUT_S
        while waiting:
            try:
                found = self._ask(db, [commands[place] for place in waiting], repeated)
            except (OSError, ProtocolFault) as error:
                self._lost(error)
                if not repeatable:
                    raise Interrupted from error
                continue
            again = []
            for place, reply in zip(waiting, found, strict=True):
                replies[place] = reply
                if isinstance(reply, ErrorReply) and is_final(reply):
                    raise Refused(f"database {db}: {reply}")
                if isinstance(reply, ErrorReply) and reply.code in (*NOTHING_DONE, UNKNOWN):
                    again.append(place)
                    if reply.code == UNKNOWN:
                        repeated.add(self._term)
                        if not repeatable:
                            raise Interrupted
            if again:
                self._find_leader(str(replies[again[0]]))
            waiting = again
        return replies

    def _ask(self, db: int, commands: list[Command], repeated: RepeatedCommands) -> list[object]:
        try:
            is_new = self._client is None
            if self._client is None:
                self._client = self._way.connect(timeout=CLIENT_TIMEOUT_S)
                self._db = 0
                self._learn_nodes(self._client)
                self._has_worked = True
            if is_new or repeated.tried_in:
                leads = self._learn_term(self._client)
                if repeated.tried_in and not leads:  # a follower would try two further leaders by itself
                    return [ErrorReply("NOTLEADER this node does not lead")] * len(commands)
            if db != self._db:
                self._client.call("SELECT", db)
                self._db = db
            with repeated.attempt(self._term):
                return list(self._client.pipeline(commands))
        except ErrorReply as error:
            if error.code in NOTHING_DONE:
                return [error] * len(commands)
            raise Refused(f"database {db}: {error}") from error

    def _learn_term(self, client: Client) -> bool:
        """Ask the node for its term. Return False if it says that it does not lead."""
        try:
            status = mapped(client.call("RAFT", "STATUS"))
        except ErrorReply as error:
            if error.code in NOTHING_DONE:
                raise
            self._term += 1
            return True
        self._term = status["term"]
        return bool(status["role"] == "leader")

    def _learn_nodes(self, client: Client) -> None:
        """Add the other members of the cluster, as far as the user may see them."""
        known = {(each.host, each.port) for each in self._nodes}
        with contextlib.suppress(ErrorReply):
            for member in maps(client.call("RAFT", "MEMBERS")):
                if (member["host"], member["port"]) not in known:
                    self._nodes.append(
                        replace(self._way, host=member["host"], port=member["port"], name=member["id"])
                    )

    def _lost(self, error: OSError | ProtocolFault) -> None:
        """Continue with another node after a broken connection. Raises Refused after the timeout."""
        if not self._has_worked:
            raise Refused(str(error)) from error
        self._try_next(f"{self._way.host}:{self._way.port}: {error}")

    def _try_next(self, why: str) -> None:
        if time.monotonic() > self._give_up:
            raise Refused(f"no leader for {TIMEOUT_S:.0f} s: {why}")
        self.close()
        time.sleep(RETRY_S)
        self._way = self._nodes[0]
        self._nodes.rotate(-1)

    def _find_leader(self, refusal: str) -> None:
        """Continue with the leader that a refusal names, or with another node."""
        leader = self._leader(refusal)
        if leader is None or (leader.host, leader.port) == (self._way.host, self._way.port):
            self._try_next(refusal)
        else:
            self.close()
            self._way = leader

    def _leader(self, refusal: str) -> Access | None:
        """Return access to the leader; None if it is unknown.

        NOTLEADER and MOVED contain the leader's client address. READONLY does not, so the node is queried.
        """
        if found := _leader_in(refusal):
            return replace(self._way, name=found[1] or "", host=found[2], port=int(found[3]))
        if refusal.startswith("READONLY"):
            with contextlib.suppress(Unreachable, ErrorReply):
                return self._way.to_leader()
        return None

    def close(self) -> None:
        if self._client is not None:
            self._client.close()
            self._client = None


class Import:
    """Import of one file: sends the keys in batches and counts the results."""

    def __init__(self, cluster: Cluster, *, replace: bool) -> None:
        self.written = 0
        self.there_already = 0
        """Keys and libraries that were in the cluster as they are in the file."""
        self.different = 0
        """Keys and libraries that exist with other contents, and were not changed."""
        self.expired = 0
        """Skipped keys with a deadline of 0 or less, because RESTORE reads 0 as no deadline."""
        self.libraries = 0
        """Function libraries that were loaded."""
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

    def add(self, item: file.RdbKey) -> None:
        """Add a key to the batch, and send the batch if it is full. Raises Refused."""
        if item.deadline_ms is not None and item.deadline_ms <= 0:
            self.expired += 1
            return
        if item.db != self._db:
            self.flush()
            self._db = item.db
        whole = payload.dump(item.value, VERSION_72)
        if len(whole) > WHOLE_MAX and type_name(item.value) != b"stream":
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
            (reply,) = self._cluster.run(0, [[*head, text]])
            if isinstance(reply, ErrorReply) and _is_there(str(reply)):
                if self._has_library(text):
                    self.there_already += 1
                else:
                    self.different += 1
            elif isinstance(reply, ErrorReply):
                raise Refused(f"a function library was rejected: {reply}")
            else:
                self.libraries += 1

    def _has_library(self, text: bytes) -> bool:
        (reply,) = self._cluster.run(0, [[b"FUNCTION", b"DUMP"]])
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
        for each, reply in zip(batch, self._cluster.run(self._db, commands), strict=True):
            if isinstance(reply, ErrorReply) and reply.code == "BUSYKEY":
                there.append(each)
            elif isinstance(reply, ErrorReply):
                raise Refused(f"key {each[0].key!r} in database {self._db}: {reply}")
            else:
                self.written += 1
        if there:
            self.different += len(self._without_equal(there))

    def _without_equal(self, batch: list[tuple[file.RdbKey, bytes]]) -> list[tuple[file.RdbKey, bytes]]:
        """Count the keys that are in the cluster as they are in the file, and return the others."""
        questions = [[name, item.key] for item, _ in batch for name in (b"DUMP", b"PEXPIRETIME")]
        replies = self._cluster.run(self._db, questions)
        others = [
            each
            for each, held, deadline in zip(batch, replies[::2], replies[1::2], strict=True)
            if not _is_same(each[0], held, deadline)
        ]
        self.there_already += len(batch) - len(others)
        self._compares_first = 2 * len(others) < len(batch)
        return others

    def _add_in_parts(self, item: file.RdbKey) -> None:
        """Build a large key under a temporary name, then rename it, so that no part of it is seen alone."""
        while True:
            held, deadline, there = self._cluster.run(
                item.db, [[name, item.key] for name in (b"DUMP", b"PEXPIRETIME", b"EXISTS")]
            )
            if _is_same(item, held, deadline):
                self.there_already += 1
                return
            if there and not self._replace:
                self.different += 1
                return
            with contextlib.suppress(Interrupted):
                self._write_in_parts(item)
                self.written += 1
                return

    def _write_in_parts(self, item: file.RdbKey) -> None:
        name = temporary_name(item.key)
        end = [[b"RENAME" if self._replace else b"RENAMENX", name, item.key]]
        if item.deadline_ms is not None:
            end.insert(0, [b"PEXPIREAT", name, b"%d" % item.deadline_ms])
        for command in chain([[b"DEL", name]], parts(name, item.value), end):
            (reply,) = self._cluster.run(item.db, [command], repeatable=False)
            if isinstance(reply, ErrorReply):
                raise Refused(f"key {item.key!r} in database {item.db}: {reply}")


def temporary_name(key: bytes) -> bytes:
    """Return the name of a large key while it is built. It has the key's slot, so that RENAME accepts it."""
    slot = slot_of(key)
    tag = next(tag for tag in (b"%d" % number for number in count()) if slot_of(tag) == slot)
    return b"%b{%b}%b" % (TEMPORARY, tag, key)


def _is_same(item: file.RdbKey, held: object, deadline: object) -> bool:
    """Return whether a key's DUMP and PEXPIRETIME show the value and the deadline of the file."""
    if not isinstance(held, bytes) or deadline != (-1 if item.deadline_ms is None else item.deadline_ms):
        return False
    ours = payload.dump(item.value)
    if held == ours:
        return True
    try:
        value = payload.load(held)
    except Corrupt:
        return False
    if isinstance(value, Hash) and isinstance(item.value, Hash):
        same_deadlines = value.deadlines_by_field() == item.value.deadlines_by_field()
        return same_deadlines and value.pairs() == item.value.pairs()
    if isinstance(value, Set) and isinstance(item.value, Set):
        return set(value) == set(item.value)
    return payload.dump(value) == ours


def parts(key: bytes, value: Value) -> Iterator[Command]:
    """Yield commands that build a large value in parts. Streams are not supported."""
    if type(value) is bytes:
        for at in range(0, len(value), PART_BYTES):
            yield [b"APPEND", key, value[at : at + PART_BYTES]]
        return
    name = type_of(value).add_command
    assert name is not None
    pieces = Hash.pieces(value, PART_ITEMS) if isinstance(value, Hash) else value.pieces(PART_ITEMS)
    words = (word for piece in pieces for word in piece)
    command = [name, key]
    size = 0
    for group in _groups(words, value.type_name):
        command += group
        size += sum(map(len, group))
        if size >= PART_BYTES or len(command) > PART_ITEMS:
            yield command
            command = [name, key]
            size = 0
    if len(command) > 2:
        yield command
    if isinstance(value, Hash):
        yield from field_deadlines(key, value)


def _groups(words: Iterable[bytes | float], kind: bytes) -> Iterator[list[bytes]]:
    """Yield the arguments that must stay in one command.

    These are an element, a field with its value, or a score with its member.
    """
    if kind in (b"list", b"set"):
        for word in words:
            assert isinstance(word, bytes)
            yield [word]
        return
    pairs = iter(words)
    for first, second in zip(pairs, pairs, strict=True):
        if kind == b"zset":
            first, second = repr(second).encode(), first
        assert isinstance(first, bytes)
        assert isinstance(second, bytes)
        yield [first, second]
