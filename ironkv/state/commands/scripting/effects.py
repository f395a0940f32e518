"""Effects: changes that the leader has already worked out, and that the replicas only have to repeat.

The log gets the writes of a script as effects, instead of the script itself. Changes that the leader decides
by itself, such as evictions, are effects too. In a log entry, they have this form:

    ["EFFECTS", [item, …]]     item = [name, arg, …]   a write command, or an internal one from `HANDLERS`
                                    | int              selects the database for the following items

A script's writes have already succeeded on the leader, on a private copy of the same data and with the same
timestamp. So if one fails when it is applied, either this replica or the leader has wrong data, or IronKV has
a bug. The replica skips the failed command and applies the rest. The nodes then compare their data, to find
out whose is correct (`divergence.comparison`).
"""

import logging
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from typing import Any, Final

from ironkv.errors import LOCAL_FAILURES, FatalError
from ironkv.resp.replies import OK, Reply
from ironkv.state.commands.table import Handler, command_named, logged_handler
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.slots import slot_of
from ironkv.state.tables.cluster_settings import UPGRADED, ClusterSettings
from ironkv.state.tables.feature_level import CLUSTER_SETTINGS, EDITED_USERS, INITIAL, check_replayed
from ironkv.state.tables.libraries import Library
from ironkv.state.tables.registry import Tables
from ironkv.state.tables.settings_users import UNKNOWN_USERS, SettingsUsers
from ironkv.state.tables.users import User, Users

log = logging.getLogger(__name__)

EFFECTS: Final = b"EFFECTS"
CHECK: Final = [EFFECTS, []]
"""Item without effects. As the first item of an entry, it asks all replicas to hash the state before it."""
SCRIPT: Final = b"SCRIPT-TEXT"
LIBRARIES: Final = b"LIBRARIES"
FEATURE_LEVEL: Final = b"FEATURE-LEVEL"
FIRST_USERS: Final = b"FIRST-USERS"
SETTINGS_USERS: Final = b"SETTINGS-USERS"
SETTINGS_SET: Final = b"SETTINGS-SET"
SETTINGS_FILES: Final = b"SETTINGS-FILES"
EVICT: Final = b"EVICT"
EVICT_VOLATILE: Final = b"EVICT-VOLATILE"
MESSAGE: Final = b"MESSAGE"
"""Name of the effect that publishes a message. Only requests in a session log their messages."""
SESSION_OPEN: Final = b"SESSION-OPEN"
SESSION_END: Final = b"SESSION-END"
POP_RETURNED: Final = b"POP-RETURNED"
REPLIES_RECEIVED: Final = b"REPLIES-RECEIVED"
EVICTIONS: Final = (EVICT, EVICT_VOLATILE)
_WITHOUT_REDIS_FORM: Final = (
    FEATURE_LEVEL, SESSION_OPEN, SESSION_END, POP_RETURNED, REPLIES_RECEIVED, SETTINGS_SET, SETTINGS_FILES,
)  # fmt: skip


class EffectsFailed(Exception):
    """Some effects of an item have failed, and the others were applied."""

    def __init__(self, count: int) -> None:
        self.count = count


def apply_effects(db: Database, item: list[Any], now_ms: int) -> Reply:
    """Apply an EFFECTS item from the log, by running each of its commands.

    If some commands fail, the others still run, and EffectsFailed is raised at the end. FatalError and errors
    such as MemoryError (`LOCAL_FAILURES`) are raised immediately instead, because they are problems of this
    node and not a sign of wrong data.
    """
    keyspace = db.keyspace
    failed = 0
    for each in item[1]:
        if type(each) is int:
            if each != db.index:
                db = keyspace.database(each)
            continue
        command = command_named(each[0])
        try:
            # This repeats the first case of `handler_of`, to save a call for each effect.
            handler = handler_of(each) if command is None or command.subcommands else command.handler
            handler(db, each, now_ms)
        except (FatalError, *LOCAL_FAILURES):
            raise
        except Exception as error:
            failed += 1
            if failed == 1:
                log.error("entry %d: the effect %r has failed: %r", keyspace.applied_index, each[0], error)
        if keyspace.packing_due:
            keyspace.pack_oldest()
    if failed:
        raise EffectsFailed(failed)
    return OK


def handler_of(item: list[Any]) -> Handler:
    """Return the handler of an effect. Raises FatalError if this version does not know it."""
    command = command_named(item[0])
    if command is not None and not command.subcommands:
        return command.handler
    return HANDLERS.get(item[0]) or logged_handler(item)


def as_redis_commands(items: list[Any]) -> Iterator[Any]:
    """Yield effects as commands that any Redis understands, with database indexes between them."""
    for each in items:
        if type(each) is int:
            yield each
        elif each[0] == SCRIPT:
            yield [b"SCRIPT", b"LOAD", each[2]]
        elif each[0] == LIBRARIES:
            if each[1]:
                yield [b"FUNCTION", b"FLUSH"]
            for _, text, _ in each[2]:
                yield [b"FUNCTION", b"LOAD", b"REPLACE", text]
        elif each[0] in _WITHOUT_REDIS_FORM:
            pass
        elif each[0] == FIRST_USERS:
            for user in map(User.from_plain, each[1]):
                yield [b"ACL", b"SETUSER", user.name, b"reset", *user.words()]
        elif each[0] == SETTINGS_USERS:
            for name, _, plain in each[2]:
                if plain is None:
                    yield [b"ACL", b"DELUSER", name]
                else:
                    yield [b"ACL", b"SETUSER", name, b"reset", *User.from_plain(plain).words()]
        elif each[0] in EVICTIONS:
            yield [b"DEL", *each[1:]]
        elif each[0] == MESSAGE:
            yield [b"SPUBLISH" if each[1] else b"PUBLISH", *each[2:]]
        elif each[0] in REDIS_FORMS:
            yield from as_redis_commands(REDIS_FORMS[each[0]](each))
        elif each[0] == b"SPOP":
            yield [b"SREM", each[1], *each[3:]]
        else:
            yield each


def _keep_script(db: Database, item: list[Any], now_ms: int) -> Reply:
    """Apply [SCRIPT, sha, text, whether it is from SCRIPT LOAD]."""
    add_script(db, item[1], item[2], loaded=bool(item[3]))
    return OK


def add_script(db: Database, sha: bytes, text: bytes, *, loaded: bool) -> None:
    """Add a script to the cache. `loaded` tells whether it is from SCRIPT LOAD."""
    with db.keyspace.tables.changing(Tables.scripts) as scripts:
        scripts.add(sha, text, loaded=loaded)


def _add_libraries(db: Database, item: list[Any], now_ms: int) -> Reply:
    """Apply [LIBRARIES, whether to delete all others, [library, …]]. Each holds its registered functions."""
    _, flush, plain = item
    add_libraries(db, list(map(Library.from_plain, plain)), flush=flush)
    return OK


def add_libraries(db: Database, libraries: Sequence[Library], *, flush: bool) -> None:
    """Add libraries. They replace those of the same names, or all existing ones if `flush` is set."""
    with db.keyspace.tables.changing(Tables.libraries) as present:
        if flush:
            present.clear()
        present.add(libraries, replace=True)


def _raise_feature_level(db: Database, item: list[Any], now_ms: int) -> Reply:
    """Apply [FEATURE-LEVEL, number]. Raises FatalError if this node does not support it."""
    # A leader that has not applied the log yet may log a lower level than the cluster already has.
    level = max(db.keyspace.feature_level, item[1])
    check_replayed(level)
    if db.keyspace.feature_level < EDITED_USERS <= level and db.keyspace.tables.users:
        db.keyspace.tables.settings_users = UNKNOWN_USERS
    if INITIAL < db.keyspace.feature_level < CLUSTER_SETTINGS <= level:
        db.keyspace.tables.cluster_settings = UPGRADED
    db.keyspace.feature_level = level
    return OK


def _create_first_users(db: Database, item: list[Any], now_ms: int) -> Reply:
    """Apply [FIRST-USERS, [user, …]]. It has no effect once there are users (`features.acl.first_users`)."""
    tables = db.keyspace.tables
    if not tables.users:
        tables.users = Users(map(User.from_plain, item[1]))
        if db.keyspace.feature_level >= EDITED_USERS:
            users = tuple(tables.users[name] for name in sorted(tables.users))
            tables.settings_users = replace(tables.settings_users, users=users)
    return OK


def _adopt_settings_users(db: Database, item: list[Any], now_ms: int) -> Reply:
    """Apply [SETTINGS-USERS, the settings to remember, [[name, `User.image` or None, new user or None], …]].

    The leader has worked out the changes from the users with these images (`features.acl.edited_users`). If a
    command has changed one of those users since, nothing happens, and the leader tries again.
    """
    _, adopted, changes = item
    tables = db.keyspace.tables
    if any((tables.users[name].image if name in tables.users else None) != old for name, old, _ in changes):
        return OK
    if changes:
        with tables.changing(Tables.users) as users:
            for name, _, plain in changes:
                if plain is None:
                    del users[name]
                else:
                    users[name] = User.from_plain(plain)
    tables.settings_users = SettingsUsers.from_plain(adopted)
    return OK


def _set_settings(db: Database, item: list[Any], now_ms: int) -> Reply:
    """Apply [SETTINGS-SET, `section.key`, value, …], which is a CONFIG SET of settings of the cluster."""
    values = {key.decode(): value for key, value in zip(item[1::2], item[2::2], strict=True)}
    tables = db.keyspace.tables
    tables.cluster_settings = tables.cluster_settings.with_commanded(values)
    return OK


def _adopt_settings_files(db: Database, item: list[Any], now_ms: int) -> Reply:
    """Apply [SETTINGS-FILES, the settings before, those after, whether notify-keyspace-events was edited].

    If CONFIG SET has changed a setting since the leader worked this out (`features.settings`), nothing
    happens, and the leader tries again.
    """
    _, before, after, replaces_events = item
    tables = db.keyspace.tables
    if tables.cluster_settings == ClusterSettings.from_plain(before):
        tables.cluster_settings = ClusterSettings.from_plain(after)
        if replaces_events:
            tables.keyspace_events = None
    return OK


def _evict(db: Database, item: list[Any], now_ms: int) -> Reply:
    """Apply [EVICT, key, …]. The leader has chosen the keys (`features.memory.eviction`)."""
    keyspace = db.keyspace
    keys = item[1:]
    if keyspace.slot_ownership is not None:  # a slot may have been frozen since, and its copy must stay exact
        keys = [key for key in keys if keyspace.slot_ownership.served[slot_of(key)]]
    if streams := keyspace.recorded_streams(db.index):  # the rule may be newer than the choice
        keys = [key for key in keys if key not in streams]
    evicted = db.remove_all(keys)
    keyspace.counters.evicted += len(evicted)
    keyspace.counters.changes += len(evicted)
    if keyspace.observers.want_keys:
        for key in evicted:
            db.publish_event(b"evicted", key)
    return OK


def _evict_volatile(db: Database, item: list[Any], now_ms: int) -> Reply:
    """Apply [EVICT-VOLATILE, key, …], which evicts only those of the keys that still have a TTL.

    The TTL is checked again here, because a script may have removed it after the leader chose the key.
    """
    return _evict(db, [EVICT, *(key for key in item[1:] if db.deadline(key) is not None)], now_ms)


def _deliver(db: Database, item: list[Any], now_ms: int) -> Reply:
    """Apply [MESSAGE, whether to a shard channel, channel, message]. The state does not change."""
    db.keyspace.observers.message_logged(bool(item[1]), item[2], item[3])
    return OK


def _open_session(db: Database, item: list[Any], now_ms: int) -> Reply:
    """Apply [SESSION-OPEN, session id, maximum bytes of a stored reply, user], which creates a session.

    A session stores the replies to the requests that one proxy or follower forwards to the leader, so that a
    retry after a failover does not run them twice (`tables.sessions`). A follower omits the user.
    """
    with db.keyspace.tables.changing(Tables.sessions) as sessions:
        sessions.open(*item[1:])
    return OK


def _end_sessions(db: Database, item: list[Any], now_ms: int) -> Reply:
    """Apply [SESSION-END, id, …]."""
    with db.keyspace.tables.changing(Tables.sessions) as sessions:
        sessions.end(item[1:])
    return OK


def _note_returned(db: Database, item: list[Any], now_ms: int) -> Reply:
    """Apply [POP-RETURNED, number]. The effects in front of it have put that pop's elements back."""
    if not db.is_draft:
        with db.keyspace.tables.changing(Tables.popped_keys) as popped_keys:
            popped_keys.note_returned(item[1])
    return OK


def _release_replies(db: Database, item: list[Any], now_ms: int) -> Reply:
    """Apply [REPLIES-RECEIVED, session, lane, number], which frees large replies. The state is unchanged."""
    db.keyspace.tables.sessions.large.release((item[1], item[2]), item[3])
    return OK


REDIS_FORMS: Final[dict[bytes, Callable[[list[Any]], list[Any]]]] = {}
"""Functions that return the effects within an effect of another module, by its name."""
HANDLERS: Final[dict[bytes, Handler]] = {
    SCRIPT: _keep_script,
    LIBRARIES: _add_libraries,
    FEATURE_LEVEL: _raise_feature_level,
    FIRST_USERS: _create_first_users,
    SETTINGS_USERS: _adopt_settings_users,
    SETTINGS_SET: _set_settings,
    SETTINGS_FILES: _adopt_settings_files,
    EVICT: _evict,
    EVICT_VOLATILE: _evict_volatile,
    MESSAGE: _deliver,
    SESSION_OPEN: _open_session,
    SESSION_END: _end_sessions,
    POP_RETURNED: _note_returned,
    REPLIES_RECEIVED: _release_replies,
}
