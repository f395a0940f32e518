-- Encodes a script's result for the host. A string, an integer and nil stay as they are. Anything else becomes
-- MessagePack.
--
-- The host never reads a script's tables, because that could run metamethods.

local S = ...
local behind, packed, SIGNS = S.behind, S.packed, S.SIGNS
local concat, gsub, getmetatable, modf, rawget, sub, type =
  table.concat, string.gsub, debug.getmetatable, math.modf, rawget, string.sub, type

local MB = 2 ^ 20 -- limit of an error or a status
local DEPTH = 100 -- nested tables; Redis allows about 2,000
local VALUE, TABLE = 16, 64 -- bytes that a value and a table count for: the host's objects are larger than their text
local OK, WRITTEN = 0.5, 0 -- as in interpreter.py
local STATUS, ERROR, BIG_NUMBER, VERBATIM, MAP, SET = 0, 1, 2, 3, 4, 5

local BYTES = {} -- small integers, encoded
for number = 0, 127 do BYTES[number] = packed(number) end

local resp = 2

function S.set_resp(version)
  resp = version
  S.host.set_resp(version)
end

local written
local left = 0 -- bytes that the current reply may still take

local function spend(bytes)
  left = left - bytes
  if left < 0 then S.stop() end
end

-- Encode a value of a type that MessagePack lacks. conversion.py decodes it.
local function special(kind, data)
  spend(kind < MAP and TABLE + #data or TABLE)
  return S.sized(0xC7, #data, #data) .. string.char(kind) .. data
end

local function write_pairs(kind, t, with_values, depth)
  local out = {}
  for key, value in next, behind[t] or t do
    if with_values and type(key) == "table" then key = { err = "ERR a table cannot be the key of a map" } end
    spend(2 * VALUE)
    out[#out + 1] = written(key, depth)
    if with_values then out[#out + 1] = written(value, depth) end
  end
  return special(kind, S.head(#out, true) .. concat(out))
end

-- Return the text of a table with one of the fields that have a meaning, else nil.
local function write_fields(t, depth)
  local value = rawget(t, "err")
  if type(value) == "string" then return special(ERROR, (gsub(sub(value, 1, MB), "[\r\n%z]", " "))) end
  value = rawget(t, "ok")
  if type(value) == "string" then return special(STATUS, (gsub(gsub(sub(value, 1, MB), "%z.*", ""), "[\r\n]", " "))) end
  value = rawget(t, "double")
  if type(value) == "number" then return "\203" .. S.host.float_bytes(">d", value) end
  value = rawget(t, "big_number")
  if type(value) == "string" then return special(BIG_NUMBER, (gsub(sub(value, 1, MB), "[\r\n]", " "))) end
  value = rawget(t, "verbatim_string")
  if type(value) == "table" then
    local kind, text = rawget(value, "format"), rawget(value, "string")
    if type(kind) == "string" and type(text) == "string" then
      return special(VERBATIM, (gsub(sub(kind, 1, 3), "%z.*", "") .. "   "):sub(1, 3) .. text)
    end
  end
  value = rawget(t, "map")
  if type(value) == "table" then return write_pairs(MAP, value, true, depth) end
  value = rawget(t, "set")
  if type(value) == "table" then return write_pairs(SET, value, false, depth) end
end

-- Return the header of a longer string. Joining the two would make a copy, and Lua compares each new string with all
-- that have the same hash, as nearly equal jobs do.
local function long_sign(length)
  spend(length)
  return S.sized(0xD9, length, length)
end

local function write_table(t, depth)
  if depth > DEPTH then return special(ERROR, "ERR reached lua stack limit") end
  t = behind[t] or t
  local is_plain = not getmetatable(t) -- then indexing runs no code of the script, and is faster than `rawget`
  if not is_plain or t.err or t.ok or t.double or t.big_number or t.verbatim_string or t.map or t.set then
    local text = write_fields(t, depth)
    if text then return text end
  end
  local out, size = { "", "", "", "", "", "", "", "", "", "", "", "", "", "", "", "" }, 1 -- growing takes long
  for i = 1, 2 ^ 31 do
    local value = is_plain and t[i] or rawget(t, i)
    if value == nil then break end
    local sign = type(value) == "string" and (SIGNS[#value] or long_sign(#value))
    out[size + 1], out[size + 2] = sign or BYTES[value] or written(value, depth), sign and value or ""
    size = size + 2
  end
  spend(TABLE + VALUE * (size - 1) / 2)
  out[1] = S.head((size - 1) / 2, true)
  return concat(out, "", 1, size)
end

function written(value, depth)
  local kind = type(value)
  if kind == "table" then return write_table(value, depth + 1) end
  if kind == "string" then
    spend(#value)
  elseif kind == "number" then
    value = value >= -2 ^ 63 and value < 2 ^ 63 and modf(value) or -2 ^ 63 -- as C converts it
  elseif kind == "boolean" and resp == 2 then
    value = value and 1 or nil
  end
  return packed(value)
end

function S.reply_of(result)
  local kind = type(result)
  if kind == "string" or kind == "nil" then return result end
  if kind == "number" and result % 1 == 0 and result < 2 ^ 53 and result > -2 ^ 53 then return result end
  if kind == "table" and rawget(result, "ok") == "OK" and rawget(result, "err") == nil then return OK end
  left = S.limit_kb * 1024 / 2 -- a table may hold one value many times, so its reply can far exceed Lua's memory
  return written(result, 0), WRITTEN
end
