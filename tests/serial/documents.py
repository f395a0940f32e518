"""JSON documents for the serial oracle, whose Redis has no JSON.

The documents here are arrays of integers. Redis holds the text of each as a string, and a model in Lua stands
in for the JSON commands. So Redis itself still decides about all that surrounds a document: its deadline,
RENAME, COPY, MOVE, flushes, WATCH, and the order within transactions and scripts.

No other type is ever stored at these keys, because the model could not tell a string from a document.
`tests.modules.json` judges nested documents and the details of each command.
"""

from typing import Final

from tests.serial.grammar import templates

TEMPLATES: Final = templates("""
    JSON.SET document $ array; JSON.SET document $ array [NX | XX]; JSON.SET document elements unique XX;
    JSON.MSET {document $ array}; JSON.MERGE document $ array; JSON.ARRAPPEND document $ {unique};
    JSON.ARRAPPEND document $ unique; JSON.ARRPOP document $; JSON.NUMINCRBY document elements unique;
    JSON.NUMINCRBY document elements unique; JSON.DEL document (elements | elements | $); JSON.GET document;
    JSON.GET document; JSON.GET document elements; JSON.GET document elements; JSON.MGET {document} .;
    RENAME document document; COPY document document [DB db] [REPLACE]; MOVE document db;
    PEXPIRE document soon; EXPIRE document s; PERSIST document; PEXPIRETIME document""")

MODEL: Final = b"""
local NO_KEY = real.error_reply("ERR could not perform this operation on a key that doesn't exist")
local RANGES = {['$[0]'] = {1, 1}, ['$[2]'] = {3, 3}, ['$[1:]'] = {2}, ['$[*]'] = {1}, ['$..*'] = {1}}

local function read(key)
  local text = real.call('GET', key)
  return text and cjson.decode(text)
end
local function text_of(array, first, last) return '[' .. table.concat(array, ',', first, last) .. ']' end
local function write(key, array) real.call('SET', key, text_of(array), 'KEEPTTL') end
local function matches(array, path) return RANGES[path][1], math.min(RANGES[path][2] or #array, #array) end

commands['JSON.SET'] = function(key, path, value, ...)
  if path == '$' then return real.call('SET', key, value, 'KEEPTTL', ...) end
  local array = read(key) or {}
  local first, last = matches(array, path)
  if first > last then return false end
  for at = first, last do array[at] = value end
  write(key, array)
  return OK
end
commands['JSON.MERGE'] = commands['JSON.SET']
commands['JSON.MSET'] = function(...)
  local args = {...}
  for at = 1, #args, 3 do real.call('SET', args[at], args[at + 2], 'KEEPTTL') end
  return OK
end
commands['JSON.ARRAPPEND'] = function(key, path, ...)
  local array = read(key)
  if not array then return NO_KEY end
  for _, value in ipairs({...}) do table.insert(array, value) end
  write(key, array)
  return {#array}
end
commands['JSON.ARRPOP'] = function(key)
  local array = read(key)
  if not array then return NO_KEY end
  if #array == 0 then return {false} end
  local last = table.remove(array)
  write(key, array)
  return {tostring(last)}
end
commands['JSON.NUMINCRBY'] = function(key, path, added)
  local array = read(key)
  if not array then return NO_KEY end
  local first, last = matches(array, path)
  for at = first, last do array[at] = array[at] + added end
  if first <= last then write(key, array) end
  return text_of(array, first, last)
end
commands['JSON.DEL'] = function(key, path)
  if path == '$' then return real.call('DEL', key) end
  local array = read(key) or {}
  local first, last = matches(array, path)
  if first > last then return 0 end
  for at = last, first, -1 do table.remove(array, at) end
  if #array == 0 then real.call('DEL', key) else write(key, array) end
  return last - first + 1
end
commands['JSON.GET'] = function(key, path)
  local array = read(key)
  return array and text_of(array, matches(array, path or '$[*]'))
end
commands['JSON.MGET'] = function(...)
  local keys = {...}
  table.remove(keys)
  return real.call('MGET', unpack(keys))
end
"""
"""Lua code that adds the JSON commands of `TEMPLATES` to the table `commands` (`models`)."""
