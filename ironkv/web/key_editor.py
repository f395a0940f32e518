"""The console's key editor: turns each edit into one atomic command.

Another client may change a key while the page shows it. So a request to replace an element includes the old
value, and is refused if the key no longer has that value. An edit therefore never overwrites another client's
write, follows its element in a list that has shifted, and never recreates an expired key without its TTL.
Edited keys and hash fields keep their TTL.
"""

import re
from typing import Annotated, Final, Literal, NamedTuple, assert_never
from uuid import uuid4

from msgspec import Meta, Struct

from ironkv.admin.client.connection import ErrorReply
from ironkv.state.types.value_types import VALUE_TYPES
from ironkv.web.json_api import DatabaseIndex
from ironkv.web.key_browser import RunCommand

CHANGED: Final = "the value has changed since it was loaded, so nothing was written"
GONE: Final = "the key does not exist any more"
MEMBER_EXISTS: Final = "this member already exists, so nothing was written"
GUARDED: Final = b"""-- IronKV console: run commands only if the first one returns ARGV[1].
local reply, at = nil, 2
while at <= #ARGV do
  local last = at + ARGV[at]
  reply = redis.pcall(ARGV[at + 1], KEYS[1], unpack(ARGV, at + 2, last))
  if type(reply) == 'table' and reply.err then return reply end
  if at == 2 and not (reply and tostring(reply) == ARGV[1]) then return false end
  at = last + 1
end
return reply
"""
"""Lua script that runs commands on KEYS[1], but only if the first command returns ARGV[1].

The other arguments encode the commands, each as its number of words and then its words without the key. For
example, `1 EXISTS 2 RPUSH a` stands for `EXISTS key` and `RPUSH key a`.
"""
IN_LIST: Final = b"""-- IronKV console: find a list element that may have moved, and replace or remove it.
local key, value, index, old_length = KEYS[1], ARGV[1], tonumber(ARGV[2]), tonumber(ARGV[3])
local is_unique, is_removal, new = ARGV[4] == '1', ARGV[5] == '1', ARGV[6]
local function holds(at) return at >= 0 and redis.call('LINDEX', key, at) == value end
local function is_neighbour(at)
  local found = at >= 0 and redis.call('LINDEX', key, at)
  found = found and string.sub(found, 1, 1024)
  return found == ARGV[7] or found == ARGV[8]
end
local function is_run(first, last)
  if last - first > 1000 then return false end
  for _, each in ipairs(redis.call('LRANGE', key, first, last)) do
    if each ~= value then return false end
  end
  return true
end

local length = redis.call('LLEN', key)
if old_length == 0 then old_length = length end
if index < 0 then index = index + old_length end
-- The element has this index if the list has changed only at its head.
local shifted = index + length - old_length
local stayed, moved, at = holds(index), holds(shifted), nil
if stayed and moved then
  if index == shifted or (is_removal and is_run(math.min(index, shifted), math.max(index, shifted))) then
    at = index
  end
elseif length > old_length and (stayed or moved) then
  at = stayed and index or shifted
else
  local found = redis.call('LPOS', key, value, 'COUNT', 2)
  if #found == 1 and (is_unique or is_neighbour(found[1] - 1) or is_neighbour(found[1] + 1)) then
    at = found[1]
  end
end
if not at then return false end
redis.call('LSET', key, at, new)
if is_removal then redis.call('LREM', key, 2 * at < length and 1 or -1, new) end
return 1
"""
"""Lua script that edits an element of the list KEYS[1], or returns null if it cannot identify the element.

Producers and workers shift a queue all the time, so an index alone identifies nothing. If the list has grown,
the element must have kept its distance to one end. Otherwise its value must be unique. If the page showed
only a part of the list, the element must also have kept a neighbour, because a twin may have been elsewhere.
Among equal neighbours it does not matter which one is removed.
"""
IN_SET: Final = b"""-- IronKV console: replace the member ARGV[1] by ARGV[2].
if redis.call('SISMEMBER', KEYS[1], ARGV[1]) == 0 then return false end
if ARGV[1] == ARGV[2] then return 1 end
-- The new member comes first: an empty set would be deleted, and lose its time to live.
if redis.call('SADD', KEYS[1], ARGV[2]) == 0 then return 0 end
return redis.call('SREM', KEYS[1], ARGV[1])
"""

_TEXT_FORMS: Final = {name.decode(): each.console for name, each in VALUE_TYPES.items() if each.console.write}
"""The commands that read and write each value type that is edited as one text, such as JSON."""


def _text_type_or(*names: str) -> Meta:
    """Return the constraint that a string is one of these names of types, or one of `_TEXT_FORMS`."""
    return Meta(pattern=rf"^({'|'.join(map(re.escape, (*names, *_TEXT_FORMS)))})\Z")


Milliseconds = Annotated[int, Meta(ge=1)]
Words = list[bytes]


class Element(Struct):
    """Element of a value, in the same form for all types.

    `name` is a list index, a hash field, a member, or a stream id. `value` is the string, the JSON text, the
    list element, the field's value, or the score. `fields` are the fields and values of a stream entry.
    """

    name: bytes = b""
    value: bytes = b""
    fields: Annotated[Words, Meta(max_length=2_000)] = []
    list_length: Annotated[int, Meta(ge=0, lt=1 << 40)] = 0
    """Length of the list when the page showed this element; 0 if the element must still have its index."""
    is_unique: bool = False
    """Whether the page showed the whole list, and no other element with this value."""
    neighbours: Annotated[Words, Meta(max_length=2)] = []
    """First 1,024 bytes of the elements next to this one, if the page showed no other one with this value."""


class Create(Struct, tag="create", tag_field="do"):
    type: Annotated[str, _text_type_or("string", "list", "hash", "set", "zset", "stream")]
    new: Element
    ttl_ms: Milliseconds | None = None


class Add(Struct, tag="add", tag_field="do"):
    type: Literal["list", "hash", "set", "zset", "stream"]
    new: Element
    at_head: bool = False


class Replace(Struct, tag="replace", tag_field="do"):
    type: Annotated[str, _text_type_or("string", "list", "hash", "set", "zset")]
    old: Element
    new: Element


class Remove(Struct, tag="remove", tag_field="do"):
    type: Literal["list", "hash", "set", "zset", "stream"]
    old: Element


class Expire(Struct, tag="expire", tag_field="do"):
    ttl_ms: Milliseconds | None
    """New time to live; None removes it."""


class Rename(Struct, tag="rename", tag_field="do"):
    to: bytes


class Delete(Struct, tag="delete", tag_field="do"):
    pass


class EditRequest(Struct):
    key: bytes
    edit: Create | Add | Replace | Remove | Expire | Rename | Delete
    db: DatabaseIndex = 0


class Plan(NamedTuple):
    """The command that performs an edit, and how to interpret its reply.

    `if_null` and `if_zero` are the error messages for a null reply and for the reply 0. An empty message
    means that this reply is a success.
    """

    words: Words
    if_null: str = ""
    if_zero: str = ""


class Conflict(Exception):
    """Error: the edit was not made, because the key is not as the page showed it."""


async def edit(run: RunCommand, asked: EditRequest) -> None:
    """Make an edit. Raises Conflict, ErrorReply."""
    plan = _plan(asked)
    reply = (await run(plan.words)).value
    if isinstance(reply, ErrorReply):
        raise reply
    if reply is None and plan.if_null:
        raise Conflict(plan.if_null)
    if reply == 0 and plan.if_zero:
        raise Conflict(plan.if_zero)


def _plan(asked: EditRequest) -> Plan:
    key = asked.key
    match asked.edit:
        case Create(kind, new, ttl_ms):
            # PEXPIRE fails for a time that overflows. Before the key exists, it only checks the time.
            expire = [] if ttl_ms is None else [[b"PEXPIRE", b"%d" % ttl_ms]]
            words = _guarded(key, [b"EXISTS"], b"0", *expire, _adding(kind, new), *expire)
            return Plan(words, "a key with this name already exists")
        case Add(kind, new, at_head):
            words = _guarded(key, [b"EXISTS"], b"1", _adding(kind, new, at_head=at_head))
            return Plan(words, GONE, f"this {'field' if kind == 'hash' else 'member'} already exists")
        case Replace() as change:
            is_set = change.type == "set"
            return Plan(_replacing(key, change), CHANGED, MEMBER_EXISTS if is_set else "")
        case Remove() as change:
            return Plan(_removing(key, change), CHANGED, "it does not exist any more, so nothing was removed")
        case Expire(ttl_ms):
            if ttl_ms is None:
                return Plan(_guarded(key, [b"EXISTS"], b"1", [b"PERSIST"]), GONE)
            return Plan([b"PEXPIRE", key, b"%d" % ttl_ms], if_zero=GONE)
        case Rename(to):
            return Plan([b"RENAMENX", key, to], if_zero="a key with this name already exists")
        case Delete():
            return Plan([b"UNLINK", key], if_zero=GONE)
        case unknown:
            assert_never(unknown)


def _guarded(key: bytes, check: Words, expected: bytes, *commands: Words) -> Words:
    """Return an EVAL that runs commands on a key if `check` returns `expected`, or else replies null."""
    counted = [word for each in (check, *commands) for word in (b"%d" % len(each), *each)]
    return [b"EVAL", GUARDED, b"1", key, expected, *counted]


def _in_list(key: bytes, old: Element, new: bytes, *, is_removal: bool) -> Words:
    if not re.fullmatch(rb"-?[0-9]{1,12}", old.name):
        raise Conflict("the index of a list element must be an integer")
    numbers = [b"%d" % each for each in (old.list_length, old.is_unique, is_removal)]
    return [b"EVAL", IN_LIST, b"1", key, old.value, old.name, *numbers, new, *old.neighbours]


def _adding(kind: str, new: Element, *, at_head: bool = False) -> Words:
    if kind in _TEXT_FORMS:
        return [*_TEXT_FORMS[kind].write, new.value]
    return {
        "string": [b"SET", new.value],
        "list": [b"LPUSH" if at_head else b"RPUSH", new.value],
        "hash": [b"HSETNX", new.name, new.value],
        "set": [b"SADD", new.name],
        "zset": [b"ZADD", b"NX", new.value, new.name],
        "stream": [b"XADD", new.name or b"*", *new.fields],
    }[kind]


def _replacing(key: bytes, change: Replace) -> Words:
    old = change.old
    new = change.new
    match change.type:
        case "string":
            return [b"SET", key, new.value, b"IFEQ", old.value, b"KEEPTTL"]
        case "list":
            return _in_list(key, old, new.value, is_removal=False)
        case "hash":
            write = [b"HSETEX", b"KEEPTTL", b"FIELDS", b"1", old.name, new.value]
            return _guarded(key, [b"HGET", old.name], old.value, write)
        case "set":
            return [b"EVAL", IN_SET, b"1", key, old.name, new.name]
        case "zset":
            return _guarded(key, [b"ZSCORE", old.name], old.value, [b"ZADD", b"XX", new.value, old.name])
        case kind:
            return _guarded(key, [_TEXT_FORMS[kind].read], old.value, _adding(kind, new))


def _removing(key: bytes, change: Remove) -> Words:
    old = change.old
    if change.type == "list":
        # No command removes by index, so the element first gets a value that no other has.
        return _in_list(key, old, uuid4().hex.encode(), is_removal=True)
    return [{"hash": b"HDEL", "set": b"SREM", "zset": b"ZREM", "stream": b"XDEL"}[change.type], key, old.name]
