"""Models in Lua that stand in for the commands of modules, which the oracle's Redis lacks."""

from typing import Final

from tests.serial import documents, filters
from tests.serial.grammar import Args
from tests.serial.operations import READING_SCRIPT, SCRIPT

_PREFIXES: Final = (b"JSON.", b"BF.")
_MODELS: Final = b"""
local real = redis
local OK = real.status_reply('OK')
local commands = {}
do %b end
do %b end
local redis = {}
function redis.pcall(name, ...)
  if commands[name] then return commands[name](...) end
  return real.pcall(name, ...)
end
""" % (documents.MODEL, filters.MODEL)
"""Lua code after which `redis.pcall` knows the commands of the models.

There is no `redis.call`. Its errors name the digest of the script, which would differ from the client's.
"""
_COMMAND: Final = _MODELS + b"return redis.pcall(unpack(ARGV))"
_SCRIPT: Final = _MODELS + SCRIPT


def for_redis(request: Args) -> Args:
    """Return a request that gives the same reply and has the same effect on a Redis without modules."""
    if request[0].startswith(_PREFIXES):
        return [b"EVAL", _COMMAND, b"0", *request]
    if request[0].startswith((b"EVAL", b"FCALL")) and any(word.startswith(_PREFIXES) for word in request):
        may_write = not request[0].endswith(b"_RO") and request[1] != READING_SCRIPT
        return [b"EVAL" if may_write else b"EVAL_RO", _SCRIPT, *request[2:]]
    return request
