-- struct: C structures in strings, as in lua-struct 0.2, on a little-endian machine with 8-byte longs.

local S = ...
local host, band, number_argument, text_argument = S.host, S.band, S.number_argument, S.text_argument
local concat, find, format, rep, sub = table.concat, string.find, string.format, string.rep, string.sub
local error, floor, frexp, min, select = error, math.floor, math.frexp, math.min, select

local SIZES = { B = 1, b = 1, H = 2, h = 2, L = 8, l = 8, T = 8, f = 4, d = 8, x = 1 }
local DEFAULTS = { c = 1, i = 4, I = 4 } -- sizes that may follow the letter
local LARGEST = 32 -- bytes of an integer

local function bad_argument(place, name, reason)
  error(format("bad argument #%d to '%s' (%s)", place, name, reason), 0)
end

-- Return a function that takes the total size so far and returns the next option. An option is a letter, its size, the
-- padding before it, and the byte order as `<` or `>`.
local function options(form, name)
  local at, order, alignment = 1, "<", 1

  local function number(default)
    local _, last = find(form, "^%d+", at)
    if not last then return default end
    local value = tonumber(sub(form, at, last))
    at = last + 1
    if value > 2147483647 then error("integral size overflow", 0) end
    return value
  end

  return function(total)
    local letter, padding = sub(form, at, at), 0
    if letter == "" or letter == "\0" then return nil end
    at = at + 1
    local size = SIZES[letter] or 0
    if DEFAULTS[letter] then
      size = number(DEFAULTS[letter])
      if letter ~= "c" and size > LARGEST then
        error(format("integral size %d is larger than limit of %d", size, LARGEST), 0)
      end
    elseif letter == "<" or letter == ">" then
      order = letter
    elseif letter == "!" then
      alignment = number(8)
      if frexp(alignment) ~= 0.5 then error(format("alignment %d is not a power of 2", alignment), 0) end
    elseif size == 0 and not find(letter, name == "size" and "[%w ]" or "[s ]") then
      bad_argument(1, name, format("invalid format option '%s'", letter))
    end
    if alignment > 1 and size > 0 and letter ~= "c" then
      local mask = min(size, alignment) - 1
      padding = band(mask + 1 - band(total, mask), mask) -- as in C, even if the size is not a power of 2
    end
    return letter, size, padding, order
  end
end

-- -- the functions

local struct = {}

function struct.pack(...)
  local option = options(text_argument(1, "pack", ...), "pack")
  local out, total, place, given = {}, 0, 1, select("#", ...)

  local function argument(check, expected, ...)
    place = place + 1
    if place > given then bad_argument(place, "pack", expected .. " expected, got nil") end
    return check(place, "pack", ...)
  end

  while true do
    local letter, size, padding, order = option(total)
    if not letter then return concat(out) end
    local data = ""
    if letter == "x" then
      data = "\0"
    elseif letter == "f" or letter == "d" then
      data = host.float_bytes(order .. letter, argument(number_argument, "number", ...))
    elseif letter == "c" or letter == "s" then
      data = argument(text_argument, "string", ...)
      if #data < size then bad_argument(place + 1, "pack", "string too short") end
      data = letter == "s" and data .. "\0" or size > 0 and sub(data, 1, size) or data
    elseif find(letter, "%a") then
      data = host.integer_bytes(argument(number_argument, "number", ...), size, order == "<")
    end
    out[#out + 1] = rep("\0", padding) .. data
    total = total + padding + #data
  end
end

function struct.unpack(...)
  local form = text_argument(1, "unpack", ...)
  local option = options(form, "unpack")
  local data, from = text_argument(2, "unpack", ...), select(3, ...)
  from = from == nil and 1 or number_argument(3, "unpack", ...)
  if from >= 0 and from < 1 then bad_argument(3, "unpack", "offset must be 1 or greater") end
  local results, count, at = {}, 0, from - from % 1 - 1

  local function check(size)
    if at < 0 or size < 0 or at + size > #data then bad_argument(2, "unpack", "data string too short") end
  end

  if find(form, "^%Z") then check(0) end
  while true do
    local letter, size, padding, order = option(at)
    if not letter then break end
    at = at + padding
    check(size)
    if count > S.RESULTS then error("too many results", 0) end
    local value
    if letter == "f" or letter == "d" then
      value = host.bytes_float(order .. letter, sub(data, at + 1, at + size))
    elseif letter == "c" then
      if size == 0 then
        size = tonumber(results[count]) or error("format 'c0' needs a previous size", 0)
        check(size)
        size = floor(size)
        count = count - 1
      end
      value = sub(data, at + 1, at + size)
    elseif letter == "s" then
      local zero = find(data, "\0", at + 1, true) or error("unfinished string in data", 0)
      size = zero - at
      value = sub(data, at + 1, zero - 1)
    elseif letter ~= "x" and find(letter, "%a") then
      value = host.bytes_integer(sub(data, at + 1, at + size), order == "<", letter >= "a")
    end
    if value then
      count = count + 1
      results[count] = value
    end
    at = at + size
  end
  results[count + 1] = at + 1
  return unpack(results, 1, count + 1)
end

function struct.size(...)
  local option = options(text_argument(1, "size", ...), "size")
  local total = 0
  while true do
    local letter, size, padding = option(total)
    if not letter then return total end
    if letter == "s" then bad_argument(1, "size", "option 's' has no fixed size") end
    if letter == "c" and size == 0 then bad_argument(1, "size", "option 'c0' has no fixed size") end
    total = total + padding + size
  end
end

S.globals.struct = S.protected(S.library(struct))
