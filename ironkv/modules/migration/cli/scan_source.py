"""`ironkv migrate --mode scan`: copies from a Redis server that refuses PSYNC, as managed services do.

The tool scans the Redis server (the *source*), and copies every key with DUMP and RESTORE. It also subscribes
to keyspace events, and copies changed keys again. After each scan, it deletes the keys that the source does
not have. Copying is safe to repeat, so a lost connection, a failover or an interruption only costs time. The
migration ends with the *switch*, when the source's writes are paused and the last changes are copied.

This is weaker than replication: until the switch, the copied keys are from different moments, and nothing
keeps clients from writing to the cluster. Some changes also cause no keyspace event, and need special
handling:

- FLUSHALL, FLUSHDB and SWAPDB are detected by their call counts in INFO, and make the copy start over. CONFIG
  RESETSTAT makes it start over too, because resetting the counts could hide such a call. If the source hides
  these statistics, CLIENT TRACKING still reveals a flush.
- XREADGROUP and XACK are covered by copying all streams with consumer groups again at the switch.
- Search indexes and function libraries are compared again at the switch.
- Writes to some types, such as Bloom filters, cause no event, so these keys are scanned again at the switch
  (`ValueType.silent_in_redis`).
- An application may turn the events off with CONFIG SET, so the tool keeps checking that setting.
"""

import contextlib
import re
import secrets
import select
import sys
import termios
import time
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

from ironkv.admin.client.access import Access, Unreachable
from ironkv.admin.client.cluster_client import ClusterClient
from ironkv.admin.client.connection import Client, ErrorReply, InvalidReply, info, mapped
from ironkv.cli import output
from ironkv.modules.json.state.document import JsonDocument
from ironkv.modules.json.state.json_type import encoded_size
from ironkv.modules.json.state.large_documents import LargeDocuments, is_too_large
from ironkv.modules.migration.cli import comparison, index_copy, relays, source_replicas, switch_log
from ironkv.modules.migration.cli.evictions import EvictionWatch
from ironkv.modules.migration.cli.import_target import run_batch
from ironkv.modules.migration.cli.migration_lock import lock, locked_nodes
from ironkv.modules.migration.cli.sentinel_source import MigrationSource
from ironkv.modules.migration.cli.source_fence import SourceFence, raised, tag_of
from ironkv.modules.migration.state.migration import format_address
from ironkv.modules.migration.state.switch import SCAN_MARK
from ironkv.modules.search.state.indexes import INDEXED_DATABASE
from ironkv.state.keyspace.keyspace import DATABASES
from ironkv.state.rdb import payload
from ironkv.state.rdb.formats.corrupt import Corrupt
from ironkv.state.tables.registry import Tables
from ironkv.state.types.definitions import stream_rdb
from ironkv.state.types.streams import Stream
from ironkv.state.types.value_types import VALUE_TYPES

BATCH_KEYS: Final = 500
BATCH_BYTES: Final = 4 << 20
NEAR_KEYS: Final = 1_000
"""Maximum changed keys at which the switch begins."""
CATCH_UP_S: Final = 30.0
"""Maximum seconds in which writes are paused while the last changed keys are copied."""
TIMEOUT_S: Final = 60.0
RETRY_S: Final = 1.0
GIVE_UP_S: Final = 300.0
"""Maximum seconds without a connection to the source."""
SHOW_EVERY_S: Final = 2.0
_EVENTS: Final = "notify-keyspace-events"
_UNSEEN: Final = ("cmdstat_flushall", "cmdstat_flushdb", "cmdstat_swapdb")


class MissedChanges(Exception):
    """Changes at the source that the tool may have missed, so that it must copy all keys again."""


class Changes:
    """Keys that have changed at the source, from its keyspace events."""

    def __init__(self, client: Client, source: Client, *, shows_settings: bool) -> None:
        """`client` becomes the subscriber, and `source` is another connection to the same server."""
        self._client = client
        self._source = source
        self._shows_settings = shows_settings
        self._keys: dict[tuple[int, bytes], None] = {}
        self._calls = _command_calls(source)
        self._first_calls = self._calls
        if not self._calls:
            unseen = "SWAPDB" if _track_flushes(client) else "FLUSHALL, FLUSHDB or SWAPDB"
            output.line(
                f"the source does not show INFO commandstats, so the tool cannot notice {unseen}. Make sure "
                "that no client sends this during the migration"
            )
        client.call("PSUBSCRIBE", "__keyspace@*__:*")

    def __len__(self) -> int:
        return len(self._keys)

    def receive(self) -> None:
        """Read the pending keyspace events, so that all changes made before this call are recorded.

        This sends PING and reads up to its reply, which comes after all earlier events. Call it often,
        because Redis disconnects a subscriber that does not read. Raises MissedChanges if keys may have
        changed without an event.
        """
        self._client.send(["PING"])
        while True:
            message: Any = self._client.read()
            if message[0] == b"message":  # see `_track_flushes`
                raise MissedChanges("the source has run FLUSHALL or FLUSHDB")
            if message[0] != b"pmessage":
                break
            if message[3] == b"keymiss":  # the tool's own DUMP of a deleted key would cause this for ever
                continue
            place, _, key = message[2].partition(b"__:")
            self._keys[int(place.rpartition(b"@")[2]), key] = None
        if self._shows_settings and not _has_all_events(_event_classes(self._source) or ""):
            raise MissedChanges(
                f"the source no longer publishes all keyspace events, because {_EVENTS} was changed"
            )
        self._check_calls()

    def _check_calls(self) -> None:
        """Raise MissedChanges if INFO commandstats shows a FLUSHALL, FLUSHDB or SWAPDB since the last check.

        CONFIG RESETSTAT could hide such a command, because its counter may end up at the same value as
        before. So a reset raises MissedChanges too. A reset shows as a decrease in other counters, such as
        those of the tool's own commands.
        """
        before = self._calls
        self._calls = _command_calls(self._source)
        if any(self._calls.get(name, 0) < count for name, count in before.items()):
            raise MissedChanges("the source has run CONFIG RESETSTAT, which may hide a FLUSHALL")
        if any(self._calls.get(name, 0) != before.get(name, 0) for name in _UNSEEN):
            raise MissedChanges("the source has run FLUSHALL, FLUSHDB or SWAPDB")

    def may_have_run(self, name: str) -> bool:
        """Return whether the source may have run a command, from the subscription up to `receive`."""
        if not self._calls:
            return _has_command(self._source, name)
        return self._calls.get(f"cmdstat_{name}", 0) != self._first_calls.get(f"cmdstat_{name}", 0)

    def add(self, keys: Iterable[tuple[int, bytes]]) -> None:
        """Count these keys as changed. Each has its database first."""
        self._keys |= dict.fromkeys(keys)

    def discard(self, keys: Iterable[tuple[int, bytes]]) -> bool:
        """Forget that these keys have changed, and return whether all of them had."""
        wanted = set(keys)
        found = wanted & self._keys.keys()
        for each in found:
            del self._keys[each]
        return found == wanted

    def take(self) -> dict[int, list[bytes]]:
        """Return and forget the changed keys by database."""
        found: dict[int, list[bytes]] = {}
        for database, key in self._keys:
            found.setdefault(database, []).append(key)
        self._keys.clear()
        return found


class ScanCopy:
    """One attempt to copy a source into a cluster."""

    def __init__(self, source: Client, changes: Changes, cluster: ClusterClient) -> None:
        self._source = source
        self._changes = changes
        self._cluster = cluster
        self._at_once = 10
        """Number of keys to copy at once. It depends on their size."""
        self._with_groups: set[tuple[int, bytes]] = set()
        """Database and key of each stream that had consumer groups when it was copied."""
        self._libraries: bytes | None = None
        """Function libraries as they were last copied."""
        self._too_large = LargeDocuments()
        """Documents that the cluster has refused. `catch_up` then fails, so there is no switch."""
        version = info(source.call("INFO", "server")).get("redis_version", "0")
        self._has_deadlines = int(version.partition(".")[0]) >= 7

    def copy_all(self) -> None:
        """Copy all keys, and delete those that an earlier attempt has copied but the source no longer has."""
        counts = _databases(self._source.call("INFO", "keyspace"))
        done = 0
        shown_at = -SHOW_EVERY_S
        if max(counts, default=0) >= DATABASES:
            raise OSError(
                f"the source uses database {max(counts)}, but IronKV has only {DATABASES} databases"
            )
        for database in counts:
            self._source.call("SELECT", database)
            for keys in self._scan(self._source.call):
                self._copy(database, keys)
                done += len(keys)
                if time.monotonic() - shown_at >= SHOW_EVERY_S:
                    shown_at = time.monotonic()
                    output.line(f"{done:,} of {sum(counts.values()):,} keys")
        for database in range(DATABASES):

            def scan(*words: bytes, database: int = database) -> Any:
                return _write(self._cluster, database, [[*words]])[0]

            # Many managed services have only database 0, so the source is not asked for an unused one.
            for keys in filter(None, self._scan(scan)):
                self._source.call("SELECT", database)
                there = self._source.pipeline([["EXISTS", key] for key in keys])
                only_here = [key for key, found in zip(keys, there, strict=True) if found == 0]
                self._copy(database, [key for key in only_here if (database, key) != (0, SCAN_MARK)])

    def _scan(self, call: Callable[..., Any], *options: bytes) -> Iterator[list[bytes]]:
        cursor = b"0"
        while True:
            cursor, keys = call(b"SCAN", cursor, b"COUNT", b"%d" % BATCH_KEYS, *options)
            yield keys
            self._changes.receive()
            if cursor == b"0":
                return

    def catch_up(self, *, to_the_end: bool = False) -> None:
        """Copy the keys that have changed at the source, until at most `NEAR_KEYS` are left to copy.

        With `to_the_end`, continue until none is left. Raises OSError if keys change faster than they can be
        copied, or if any JSON document so far has exceeded the cluster's size limit.
        """
        give_up = time.monotonic() + CATCH_UP_S
        self._changes.receive()
        if to_the_end:
            self._changes.add(self._with_groups)
            self._find_silent_changes()
        while len(self._changes):
            for database, keys in self._changes.take().items():
                self._source.call("SELECT", database)
                self._copy(database, keys)
            self._changes.receive()
            if not to_the_end and len(self._changes) <= NEAR_KEYS:
                break
            if time.monotonic() > give_up:
                raise OSError(
                    "the source's keys change faster than the tool can copy them. Try again when there are "
                    "fewer writes"
                )
        if self._too_large.count:
            raise OSError(str(self._too_large))

    def _find_silent_changes(self) -> None:
        """Mark all keys of a type as changed, if the source has run writes on that type that cause no event.

        An example is BF.ADD on a Bloom filter. The source is scanned again for keys of that type, because
        such a write may also have created a key that the first scan did not see.
        """
        for value_type in VALUE_TYPES.values():
            if not any(map(self._changes.may_have_run, value_type.silent_in_redis)):
                continue
            for database in _databases(self._source.call("INFO", "keyspace")):
                self._source.call("SELECT", database)
                try:
                    for keys in self._scan(self._source.call, b"TYPE", value_type.name):
                        self._changes.add((database, key) for key in keys)
                except ErrorReply as error:  # Valkey may have the same commands for a type of its own
                    if "unknown type" not in str(error):
                        raise

    def copy_functions(self) -> None:
        """Give the cluster the function libraries that the source has now. Raises OSError."""
        libraries = _libraries_of(self._source)
        if libraries is not None and libraries != self._libraries:
            _write(self._cluster, 0, [[b"FUNCTION", b"RESTORE", libraries, b"FLUSH"]])
            self._libraries = libraries

    def copy_indexes(self) -> list[bytes]:
        """Give the cluster the search indexes that the source has now, and return their names."""
        self._source.call("SELECT", INDEXED_DATABASE)
        return index_copy.mirror(self._source, self._cluster)

    def _copy(self, database: int, keys: list[bytes]) -> None:
        """Copy keys as they are now, or delete them. The source must have selected `database`."""
        at = 0
        while at < len(keys):
            part = keys[at : at + self._at_once]
            at += len(part)
            now_ms = 0 if self._has_deadlines else time.time_ns() // 1_000_000
            name = "PEXPIRETIME" if self._has_deadlines else "PTTL"
            replies: list[Any] = self._source.pipeline(
                [[each, key] for key in part for each in ("DUMP", name)]
            )
            commands = []
            size = 0
            for key, value, time_ms in zip(part, replies[::2], replies[1::2], strict=True):
                if isinstance(value, ErrorReply) or isinstance(time_ms, ErrorReply):
                    raise OSError(f"the key {key!r} cannot be read from the source: {value}")
                if (database, key) == (0, SCAN_MARK) and value is not None:
                    raise OSError(
                        f"the source has a key {SCAN_MARK.decode()}, but --mode scan reserves that name: "
                        "rename or delete the key"
                    )
                if value is None or time_ms == -2:
                    commands.append([b"DEL", key])
                    continue
                deadline_ms = now_ms + time_ms if time_ms >= 0 else 0
                if _has_groups(value):
                    self._with_groups.add((database, key))
                value = payload.with_deadlines_in_range(value)
                commands.append([b"RESTORE", key, b"%d" % deadline_ms, value, b"REPLACE", b"ABSTTL"])
                size += len(value)
            for command, reply in zip(commands, run_batch(self._cluster, database, commands), strict=True):
                if is_too_large(reply):
                    self._too_large.add(database, command[1], _document_size(command[3]))
                else:
                    _check_reply(database, command, reply)
            self._at_once = (
                min(2 * self._at_once, BATCH_KEYS) if size < BATCH_BYTES else self._at_once // 2 or 1
            )


def _libraries_of(source: Client) -> bytes | None:
    """Return the reply to FUNCTION DUMP; None if a source without libraries refuses it. Raises OSError."""
    (dumped,) = source.pipeline([["FUNCTION", "DUMP"]])
    if isinstance(dumped, bytes):
        return dumped
    memory = info(source.call("INFO", "memory"))
    if memory.get("number_of_libraries", "0") != "0":  # Redis 6 has no such field
        raise OSError(
            f"the source has function libraries, and refuses FUNCTION DUMP ({dumped}), so the libraries "
            "cannot be copied: allow that command at the source"
        )
    return None


def _document_size(dumped: bytes) -> int:
    """Return the size limit that a dumped JSON document needs: the larger of its text and its encoding."""
    value = payload.load(dumped)
    assert isinstance(value, JsonDocument)
    return max(value.size, encoded_size(*payload.open_value(dumped)))


def _has_groups(dumped: bytes) -> bool:
    """Return whether a payload is a stream with consumer groups."""
    if dumped[0] not in stream_rdb.KINDS:
        return False
    with contextlib.suppress(Corrupt):  # RESTORE reports it
        value = payload.load(dumped)
        return isinstance(value, Stream) and bool(value.groups)
    return False


def take_over(
    source: Access,
    cluster: ClusterClient,
    *,
    at_once: bool,
    force: bool,
    accepts_access: bool,
    ignores_relays: bool,
) -> SourceFence:
    """Take over the data, and make the switch at once, or when the user presses Enter. Raises OSError."""
    output.line(
        "With --mode scan, the copy is not consistent until the switch, because each key is copied at a"
    )
    output.line(
        "different time. The cluster does not refuse writes during the copy, so keep clients away from it"
    )
    give_up = time.monotonic()
    owner = secrets.token_hex(8)
    while True:
        try:
            with locked_nodes(cluster, owner):
                return _attempt(
                    source,
                    cluster,
                    owner,
                    at_once=at_once,
                    force=force,
                    accepts_access=accepts_access,
                    ignores_relays=ignores_relays,
                )
        except Unreachable:
            if time.monotonic() > give_up:
                raise
        except (MissedChanges, ConnectionError, TimeoutError, InvalidReply) as error:
            output.line(f"{error}: all keys are copied again")
            give_up = time.monotonic() + GIVE_UP_S
        time.sleep(RETRY_S)


def _attempt(
    access: Access,
    cluster: ClusterClient,
    owner: str,
    *,
    at_once: bool,
    force: bool,
    accepts_access: bool,
    ignores_relays: bool,
) -> SourceFence:
    with access.connect(timeout=TIMEOUT_S) as source, access.connect(timeout=TIMEOUT_S) as events:
        _check_dump(source)
        _libraries_of(source)  # a refusal shows now, and not only at the switch
        lock(source, owner)  # a second run would go on copying after the switch, over the clients' writes
        index_copy.check_target(cluster, index_copy.catalog_at(source))
        if not ignores_relays:
            relays.refuse(cluster, "--mode scan")
        earlier = switch_log.settle(cluster)  # the switch of an earlier run must not happen amid this copy
        switch_log.check_no_switch([earlier])
        # A refusal at the switch would waste the whole copy.
        comparison.check([access], cluster.find_leader(), is_accepted=accepts_access)
        _claim(cluster, f"{access.host}:{access.port}".encode())
        tag = tag_of(cluster)
        fence = SourceFence(source, access, tag)
        fence.check(force=force)
        with _publishing(source) as is_certain:
            changes = Changes(events, source, shows_settings=is_certain)
            if not is_certain:
                _probe(source, changes)
            copy = ScanCopy(source, changes, cluster)
            evictions = EvictionWatch(cluster)
            copy.copy_all()
            copy.catch_up()
            _check_kept(cluster, evictions)
            if indexes := copy.copy_indexes():
                output.line(index_copy.summary(indexes))
                output.line(index_copy.NOT_COPIED)
            output.line("all keys are copied, and the tool keeps copying the keys that change")
            if not at_once:
                _discard_typed()
                output.line("The cluster now serves reads. To switch the writes over, press Enter")
                while not _enter_pressed():
                    copy.catch_up()
            if not force:
                index_copy.wait_until_indexed(cluster, copy.catch_up)
            if not is_certain:
                _probe(source, changes)
            # Quietly, because the source's keyspace events are now those that this tool has set.
            comparison.check([access], cluster.find_leader(), is_accepted=accepts_access, is_quiet=True)
            copy.copy_functions()
            replicas = source_replicas.replicas_of([MigrationSource(access)])

            def copy_the_rest() -> None:
                copy.catch_up(to_the_end=True)
                copy.copy_functions()
                copy.copy_indexes()
                fence.check_role(force=force)  # it may have failed over without closing its connections
                _check_kept(cluster, evictions)

            with locked_nodes(cluster, owner):  # again, because nodes may have restarted during the copy
                with source_replicas.fenced(replicas, tag, force=force) as warnings:
                    copy.catch_up()
                    attempt = switch_log.prepare(cluster)
                    began = time.monotonic()
                    with raised([fence], copy_the_rest):
                        copy.catch_up()
                switch_log.commit([attempt], [fence], replicas, format_address(access.host, access.port))
            # From here on, nothing may be copied again: clients write to the cluster.
            took = time.monotonic() - began
            output.line(f"this cluster accepts writes. Writes were paused for {took:.2f} s")
            source_replicas.explain(replicas, warnings)
            return fence


def _check_dump(source: Client) -> None:
    """Raise OSError if the source refuses to send the values of keys."""
    try:
        source.call("DUMP", SCAN_MARK)
    except ErrorReply as error:
        raise OSError(
            f"the source refuses DUMP, which --mode scan needs ({error}). Let the service write an RDB file, "
            "and use ironkv import"
        ) from None


def _claim(cluster: ClusterClient, address: bytes) -> None:
    """Mark an empty cluster as the target, or continue. Raises OSError if it is in use."""
    keyspace, mark, indexes = run_batch(
        cluster, 0, [[b"INFO", b"keyspace"], [b"GET", SCAN_MARK], [b"FT._LIST"]]
    )
    has_indexes = isinstance(indexes, list) and bool(indexes)
    if mark != address and (_databases(keyspace) or has_indexes):
        raise OSError("the cluster is in use: a migration needs an empty cluster")
    if mark != address and _write(cluster, 0, [[b"FUNCTION", b"LIST"]])[0]:
        raise OSError(f"the cluster is in use: {Tables.libraries.blocks_migration}")
    _write(cluster, 0, [[b"SET", SCAN_MARK, address]])


def _check_kept(cluster: ClusterClient, evictions: EvictionWatch) -> None:
    """Raise OSError if copied keys were evicted, or deleted by FLUSHALL or an `--abort` that met no lock."""
    (exists,) = _write(cluster, 0, [[b"EXISTS", SCAN_MARK]])  # the node in use is up to date after this read
    if evictions.has_evicted(asks_all=False):
        raise OSError(
            "the cluster has evicted keys: raise maxmemory, run FLUSHALL on the IronKV cluster, and start "
            "again"
        )
    if not exists:
        raise OSError(
            "the migration was aborted, or the cluster was flushed: run FLUSHALL on the IronKV cluster, and "
            "start again"
        )


def _write(cluster: ClusterClient, database: int, commands: list[list[Any]]) -> list[Any]:
    """Run commands and return their replies. Raises OSError if one fails."""
    replies = run_batch(cluster, database, commands)
    for command, reply in zip(commands, replies, strict=True):
        _check_reply(database, command, reply)
    return replies


def _check_reply(database: int, command: list[Any], reply: object) -> None:
    if isinstance(reply, ErrorReply):
        raise OSError(f"{command[0].decode()} {command[1]!r} in database {database}: {reply}")


@contextlib.contextmanager
def _publishing(source: Client) -> Iterator[bool]:
    """Let the source publish keyspace events during the block. Yield whether it certainly does."""
    before = _event_classes(source)
    if before is None or _has_all_events(before):
        yield before is not None
        return
    try:
        source.call("CONFIG", "SET", _EVENTS, f"{before}KA")
    except ErrorReply as error:
        raise OSError(f"{_NO_EVENTS} ({error})") from None
    ours = _event_classes(source)
    try:
        yield True
    finally:
        with contextlib.suppress(OSError, ErrorReply):
            if _event_classes(source) == ours:  # else an application has set what it needs
                source.call("CONFIG", "SET", _EVENTS, before)


def _event_classes(source: Client) -> str | None:
    """Return the letters of the events that the source publishes; None if it hides its settings."""
    with contextlib.suppress(ErrorReply):
        letters: str | None = mapped(source.call("CONFIG", "GET", _EVENTS)).get(_EVENTS)
        return letters
    return None


def _has_all_events(letters: str) -> bool:
    return "K" in letters and "A" in letters


_NO_EVENTS: Final = "the source must publish keyspace events: set notify-keyspace-events to KA there"


def _has_command(source: Client, name: str) -> bool:
    """Return whether the source has a command that needs arguments. Without them, nothing is done."""
    return "unknown command" not in str(source.pipeline([[name]])[0]).lower()


def _probe(source: Client, changes: Changes) -> None:
    """Check that the source publishes events for all types, if its settings are hidden. Raises OSError."""
    writes: list[list[Any]] = [
        ["SET", 1], ["RPUSH", 1], ["SADD", 1], ["HSET", 1, 1], ["ZADD", 1, 1], ["XADD", "*", 1, 1],
    ]  # fmt: skip
    # The events of JSON have a class of their own.
    if _has_command(source, "JSON.SET"):
        writes.append(["JSON.SET", "$", 1])
    keys = [SCAN_MARK + b":" + each[0].encode() for each in writes]
    filled = [[each[0], key, *each[1:]] for each, key in zip(writes, keys, strict=True)]
    for commands in (filled, [["DEL", *keys]]):
        source.call("SELECT", 0)
        try:
            failed = [reply for reply in source.pipeline(commands) if isinstance(reply, ErrorReply)]
        except TimeoutError:
            # The tool must not lift the pause itself, because another cluster may have taken over behind it.
            raise OSError(
                "writes to the source time out, perhaps because an interrupted --finish has left it paused: "
                "see --release-source"
            ) from None
        changes.receive()
        if not changes.discard((0, key) for key in keys) or failed:
            source.call("DEL", *keys)
            raise OSError(f"{_NO_EVENTS} {failed[0] if failed else ''}".strip())


def _track_flushes(subscriber: Client) -> bool:
    """Ask the source to send `subscriber` a message for each FLUSHALL or FLUSHDB. Return whether it agreed.

    This uses CLIENT TRACKING, because Redis notifies every tracking client of a flush. The subscriber never
    reads a key, so it gets no other invalidation messages.
    """
    try:
        own_id = subscriber.call("CLIENT", "ID")
        assert isinstance(own_id, int)
        subscriber.call("CLIENT", "TRACKING", "ON", "REDIRECT", own_id)
        subscriber.call("SUBSCRIBE", "__redis__:invalidate")
    except ErrorReply:
        return False
    return True


def _command_calls(source: Client) -> dict[str, int]:
    """Return how often the source has run each command, by its field in INFO commandstats."""
    stats = info(source.call("INFO", "commandstats"))
    found = {name: re.match(r"calls=(\d+)", value) for name, value in stats.items()}
    return {name: int(match[1]) for name, match in found.items() if match}


def _databases(keyspace: Any) -> dict[int, int]:
    """Return the number of keys by database, from INFO keyspace."""
    fields = info(keyspace)
    return {
        int(name[2:]): int(value.partition(",")[0].removeprefix("keys="))
        for name, value in fields.items()
        if name.startswith("db")
    }


def _discard_typed() -> None:
    """Drop what was typed during the copy. An impatient Enter is not the order to switch."""
    if sys.stdin.isatty():
        termios.tcflush(sys.stdin, termios.TCIFLUSH)


def _enter_pressed() -> bool:
    """Wait a moment, and return whether the user has pressed Enter."""
    if select.select([sys.stdin], [], [], 0.2)[0]:
        if sys.stdin.readline():
            return True
        time.sleep(0.2)  # it is closed
    return False
