"""The writes that put the elements of a blocking pop back.

Whether they may return depends on what has happened to the key since. So the leader decides when all earlier
entries are applied, and logs ordinary commands. Change feeds, WATCH and the offline tools see a plain push.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Any

import hiredis

from ironkv.errors import SLOT_IS_MOVING
from ironkv.message_pack import pack
from ironkv.resp.replies import OK, PopOrigin, Reply
from ironkv.state.commands.registry import WRITE_HANDLERS
from ironkv.state.commands.scripting.effects import EFFECTS, POP_RETURNED
from ironkv.state.keyspace.draft import Draft
from ironkv.state.machine.applier import Applier
from ironkv.state.machine.items import NeedsState, Outcome, Prepared
from ironkv.state.slots import slot_of


class PutBack(NeedsState):
    """Item that returns one pop. It must be first in its batch, because a draft does not follow the pops."""

    __slots__ = ("_origin",)

    def __init__(self, origin: PopOrigin, wire: bytes) -> None:
        """Prepare to undo the pop whose encoded reply is `wire`."""
        reader = hiredis.Reader()
        reader.feed(wire)
        key, *taken = _flat(reader.gets())
        # The reverse order restores a list, and gives ZADD each score in front of its member.
        options = [b"NX"] if origin[2] == b"ZADD" else []
        super().__init__([origin[2], key, *options, *reversed(taken)])
        self._origin = origin

    def may_run(self) -> bool:
        return True

    def prepare(self, draft: Draft, database: int) -> Prepared:
        key = self.request[1]
        shard = draft.slot_ownership
        if shard is not None and not shard.served[slot_of(key)]:
            return _Returned([], SLOT_IS_MOVING if shard.owned[slot_of(key)] else OK)
        effects = self._effects(draft, database)
        if effects:
            Applier(draft, WRITE_HANDLERS, draft.stamp_ms).apply([database, [EFFECTS, effects]])
        return _Returned(effects, OK)

    def prepare_in_thread(self, draft: Draft, database: int, done: Callable[[Outcome], None]) -> None:
        done(self.prepare(draft, database))

    def _effects(self, draft: Draft, database: int) -> list[Sequence[object]]:
        """Return what to log; nothing if the elements must not return."""
        number = self._origin[0]
        name, key = self.request[:2]
        popped_keys = draft.tables.popped_keys
        if draft.upstream is not None or not popped_keys.may_return(number, (database, key), draft.stamp_ms):
            return []
        db = draft.database(database)
        effects: list[Sequence[object]] = [self.request]
        if key in db.values[slot_of(key)]:
            value = db.look_at(key)  # None if the key has expired, and is not purged yet
            if (
                value is None
                or type(value) is bytes
                or value.type_name != (b"zset" if name == b"ZADD" else b"list")
            ):
                return []
        elif (deadline_ms := popped_keys.keys[database, key].deadline_ms) is not None:
            effects.append([b"PEXPIREAT", key, b"%d" % deadline_ms])
        return [*effects, [POP_RETURNED, number]]


class _Returned(Prepared):
    """The effects of a `PutBack`, if it has any."""

    __slots__ = ("_reply",)

    def __init__(self, effects: list[Sequence[object]], reply: Reply) -> None:
        super().__init__(pack([EFFECTS, effects]) if effects else b"")
        self._reply = reply

    def reply(self, result: Reply) -> Reply:
        return self._reply


def _flat(reply: list[Any]) -> Iterator[bytes]:
    """Yield the strings and scores in the reply of a pop, however the command and RESP nest them."""
    for each in reply:
        if isinstance(each, list):
            yield from _flat(each)
        else:
            yield each if isinstance(each, bytes) else repr(each).encode()
