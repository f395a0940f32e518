-- cmsgpack: MessagePack as in Redis's lua-cmsgpack 0.4.

local S = ...
local behind, host = S.behind, S.host
local byte, char, format, sub = string.byte, string.char, string.format, string.sub
local concat, error, next, rawget, select, type = table.concat, error, next, rawget, select, type
local floor, fmod, ldexp, max = math.floor, math.fmod, math.ldexp, math.max

local NESTING = 16 -- levels of nested tables; deeper ones become nil

-- -- writing

-- Encode a number in 1, 2 or 4 bytes, as `magnitude` requires, after the sign for that size.
local function sized(sign, number, magnitude)
  if magnitude <= 0xFF then return char(sign, number % 256) end
  if magnitude <= 0xFFFF then return char(sign + 1, floor(number / 256) % 256, number % 256) end
  local high = floor(number / 65536)
  return char(sign + 2, floor(high / 256) % 256, high % 256, floor(number / 256) % 256, number % 256)
end

local function number_bytes(number)
  if number ~= floor(number) or number < -2 ^ 63 or number >= 2 ^ 63 then
    local single = host.float_bytes(">f", number)
    if host.bytes_float(">f", single) == number then return "\202" .. single end
    return "\203" .. host.float_bytes(">d", number)
  end
  if number >= -32 and number <= 127 then return char(number % 256) end
  local magnitude, sign = number >= 0 and number or -2 * number - 1, number >= 0 and 0xCC or 0xD0
  if magnitude <= 0xFFFFFFFF then return sized(sign, number, magnitude) end
  return char(sign + 3) .. host.integer_bytes(number, 8, false)
end

-- Return the number of entries of a table, and its largest key: infinite if a key does not belong to an array.
local function measured(t)
  local count, most = 0, 0
  for key in next, t do
    count = count + 1
    if type(key) ~= "number" or key <= 0 or key ~= floor(key) or key > 2147483647 then
      most = math.huge
    elseif key > most then
      most = key
    end
  end
  return count, most
end

-- Encode the header of an array or a map.
local function head(count, is_array)
  if count <= 15 then return char((is_array and 0x90 or 0x80) + count) end
  return sized(is_array and 0xDB or 0xDD, count, max(count, 0x100))
end

local SIGNS = {} -- of strings, by length
for length = 0, 31 do SIGNS[length] = char(0xA0 + length) end

local function packed(value, level)
  local kind = type(value)
  if kind == "string" then
    return (SIGNS[#value] or sized(0xD9, #value, #value)) .. value
  elseif kind == "number" then
    return number_bytes(value)
  elseif kind == "boolean" then
    return value and "\195" or "\194"
  elseif kind ~= "table" or level == NESTING then
    return "\192"
  end
  value = behind[value] or value
  local count, most = measured(value)
  local is_array = most == count
  local out = { head(count, is_array) }
  if is_array then
    for i = 1, count do out[i + 1] = packed(rawget(value, i), level + 1) end
  else
    local last = 1
    for key, item in next, value do
      out[last + 1], out[last + 2] = packed(key, level + 1), packed(item, level + 1)
      last = last + 2
    end
  end
  return concat(out)
end

S.SIGNS, S.sized, S.head, S.packed, S.measured = SIGNS, sized, head, packed, measured

local cmsgpack = {
  _NAME = "cmsgpack", _VERSION = "lua-cmsgpack 0.4.0", _COPYRIGHT = "Copyright (C) 2012, Redis Ltd.",
  _DESCRIPTION = "MessagePack C implementation for Lua",
}

function cmsgpack.pack(...)
  local given = select("#", ...)
  if given == 0 then error("bad argument #0 to 'pack' (MessagePack pack needs input.)", 0) end
  local out = { ... }
  for i = 1, given do out[i] = packed(out[i], 0) end
  return concat(out)
end

-- -- reading

local text, at, last, value
S.on_release(function() text = nil end)

local function too_short() error("Missing bytes in input.", 0) end

local function take(count)
  at = at + count
  if at > last + 1 then too_short() end
  return sub(text, at - count, at - 1)
end

-- Read an unsigned integer of 1, 2 or 4 bytes.
local function integer(count)
  local a, b, c, d = byte(text, at, at + count - 1)
  at = at + count
  if at > last + 1 then too_short() end
  return d and ((a * 256 + b) * 256 + c) * 256 + d or b and a * 256 + b or a
end

local function double()
  local high, low = integer(4), integer(4)
  local fraction = high % 2 ^ 20
  local exponent = (high - fraction) / 2 ^ 20 -- with the sign: the host reads all but positive, normal numbers
  if exponent == 0 or exponent >= 0x7FF then return host.bytes_float(">d", sub(text, at - 8, at - 1)) end
  return ldexp(2 ^ 52 + fraction * 2 ^ 32 + low, exponent - 1075)
end

local function array(count)
  local made = {}
  for i = 1, count do made[i] = value() end
  return made
end

local function map(count)
  local made = {}
  for _ = 1, count do
    local key = value()
    local item = value()
    if key == nil then error("table index is nil", 0) end
    if key ~= key then error("table index is NaN", 0) end
    made[key] = item
  end
  return made
end

local function wide() return host.bytes_integer(take(8), false, true) end -- Redis reads unsigned ones as signed, too

local READERS = {
  [0xC0] = function() return nil end, [0xC2] = function() return false end, [0xC3] = function() return true end,
  [0xCA] = function() return host.bytes_float(">f", take(4)) end, [0xCB] = double, [0xCF] = wide, [0xD3] = wide,
}
for i, count in ipairs({ 1, 2, 4 }) do
  local half = 256 ^ count / 2
  READERS[0xCB + i] = function() return integer(count) end
  READERS[0xCF + i] = function() return (integer(count) + half) % (2 * half) - half end
  READERS[0xD8 + i] = function() return take(integer(count)) end
end
for i, count in ipairs({ 2, 4 }) do
  READERS[0xDB + i] = function() return array(integer(count)) end
  READERS[0xDD + i] = function() return map(integer(count)) end
end

function value()
  local here = at
  local sign = byte(text, here) or too_short()
  if sign >= 0xA0 and sign < 0xC0 then -- most values are short strings
    local stop = here + sign - 0xA0
    at = stop + 1
    return stop <= last and sub(text, here + 1, stop) or too_short()
  end
  at = here + 1
  if sign < 0x80 then return sign end
  if sign < 0x90 then return map(sign - 0x80) end
  if sign < 0xA0 then return array(sign - 0x90) end
  local read = READERS[sign]
  if read then return read() end
  if sign >= 0xE0 then return sign - 256 end
  error("Bad data format in input.", 0)
end

local function unpacked(name, limit, offset, ...)
  text = S.text_argument(1, name, ...)
  if offset < 0 or limit < 0 then
    error(format("Invalid request to unpack with offset of %d and limit of %d.", S.int(offset), #text), 0)
  elseif offset > #text then
    error(format("Start offset %d greater than input length %d.", S.int(offset), #text), 0)
  end
  at, last = offset + 1, #text
  local all = limit == 0 and offset == 0
  local results, count = {}, all and 0 or 1
  while at <= last and (all or count <= limit) do
    if count == S.RESULTS then error("too many return values at once; use unpack_one or unpack_limit instead.", 0) end
    count = count + 1
    local item = value()
    if count == 1 and at > last then return item end
    results[count] = item
  end
  if not all then results[1] = at > last and -1 or at - 1 end
  return unpack(results, 1, count)
end

-- Return an optional argument as C converts it to an integer.
local function whole(place, name, ...)
  if select(place, ...) == nil then return 0 end
  local number = S.number_argument(place, name, ...)
  return number - fmod(number, 1)
end

function cmsgpack.unpack(...) return unpacked("unpack", 0, 0, ...) end

function cmsgpack.unpack_one(...) return unpacked("unpack_one", 1, whole(2, "unpack_one", ...), ...) end

function cmsgpack.unpack_limit(...)
  local limit = S.number_argument(2, "unpack_limit", ...)
  return unpacked("unpack_limit", limit - fmod(limit, 1), whole(3, "unpack_limit", ...), ...)
end

S.globals.cmsgpack = S.protected(S.library(cmsgpack))
