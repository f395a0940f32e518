-- cjson: JSON as in Redis's lua-cjson 2.1, including its peculiarities. Numbers are everything that strtod accepts,
-- text after a NUL is ignored, and an empty table is an object.

local S = ...
local null, behind = S.null, S.behind
local byte, char, find, format, gsub, match, sub =
  string.byte, string.char, string.find, string.format, string.gsub, string.match, string.sub
local error, floor, lower, min, next, rawequal, rawget, select, tonumber, type =
  error, math.floor, string.lower, math.min, next, rawequal, rawget, select, tonumber, type
local concat, getmetatable, setmetatable = table.concat, getmetatable, setmetatable
local HUGE, INT_MAX = math.huge, 2147483647
local SLICE, MAX_BYTES = 2 ^ 16, 2 ^ 25 -- bytes that C may escape and read at once, because no hook can abort it

-- -- writing

local ESCAPES = { ['"'] = '\\"', ["\\"] = "\\\\", ["/"] = "\\/", ["\b"] = "\\b", ["\t"] = "\\t", ["\n"] = "\\n",
  ["\f"] = "\\f", ["\r"] = "\\r" }
for code = 0, 127 do
  if (code < 32 or code == 127) and not ESCAPES[char(code)] then ESCAPES[char(code)] = format("\\u%04x", code) end
end
local FORMATS = {}
for precision = 1, 14 do FORMATS[precision] = "%." .. precision .. "g" end
local TO_ESCAPE = '[%z\1-\31"\\/\127]'

local function refuse(value, reason) error("Cannot serialise " .. type(value) .. ": " .. reason, 0) end

local function array_length(t, config)
  local items, most = S.measured(t)
  if most == HUGE then return -1 end
  if config.sparse_ratio > 0 and most > items * config.sparse_ratio and most > config.sparse_safe then
    if not config.sparse_convert then refuse(t, "excessively sparse array") end
    return -1
  end
  return most
end

local function number_text(number, config)
  if number ~= number or number == HUGE or number == -HUGE then
    if not config.encode_invalid then refuse(number, "must not be NaN or Inf") end
    if config.encode_invalid == "null" then return "null" end
    if number ~= number then return "nan" end
  end
  return format(FORMATS[config.precision], number)
end

local function quoted(text)
  if not find(text, TO_ESCAPE) then return '"' .. text .. '"' end
  local parts = {}
  for at = 1, #text, SLICE do
    parts[#parts + 1] = gsub(sub(text, at, at + SLICE - 1), TO_ESCAPE, ESCAPES)
  end
  return '"' .. concat(parts) .. '"'
end

-- Metatable of decoded arrays, with which an empty one is encoded as an array again.
local ARRAY = S.protected({ __is_cjson_array = true })

local out, size
S.on_release(function() out = nil end)

local function put(text)
  size = size + 1
  out[size] = text
end

local function write(value, config, depth)
  local kind = type(value)
  if kind == "string" then return put(quoted(value)) end
  if kind == "number" then return put(number_text(value, config)) end
  if kind == "boolean" then return put(value and "true" or "false") end
  if kind == "nil" or rawequal(value, null) then return put("null") end
  if kind ~= "table" then refuse(value, "type not supported") end
  depth = depth + 1
  if depth > config.encode_depth then error("Cannot serialise, excessive nesting (" .. depth .. ")", 0) end
  value = behind[value] or value
  local meta = getmetatable(value)
  local is_array = type(meta) == "table" and meta.__is_cjson_array
  local length, before = is_array and #value or array_length(value, config), "{"
  if is_array and length == 0 then return put("[]") end
  if length > 0 then
    for i = 1, length do
      put(i == 1 and "[" or ",")
      write(rawget(value, i), config, depth)
    end
    return put("]")
  end
  for key, item in next, value do
    if type(key) == "string" then
      key = quoted(key)
    elseif type(key) == "number" then
      key = '"' .. number_text(key, config) .. '"'
    else
      refuse(key, "table key must be a number or string")
    end
    put(before .. key .. ":")
    before = ","
    write(item, config, depth)
  end
  put(before == "{" and "{}" or "}")
end

-- -- reading

local LONGEST = 400 -- characters of a number that other text follows
local NAMES = { ["{"] = "T_OBJ_BEGIN", ["}"] = "T_OBJ_END", ["["] = "T_ARR_BEGIN", ["]"] = "T_ARR_END",
  [","] = "T_COMMA", [":"] = "T_COLON", [""] = "T_END" }
local UNESCAPED = { b = "\b", t = "\t", n = "\n", f = "\f", r = "\r", ['"'] = '"', ["\\"] = "\\", ["/"] = "/" }

local function utf8(code)
  if code < 0x80 then return char(code) end
  local rest, room = "", 64 -- codes that fit into the first byte
  while code >= room do
    rest, code, room = char(0x80 + code % 64) .. rest, floor(code / 64), room / 2
  end
  return char(256 - 2 * room + code) .. rest
end

-- Return the character of the escape `\uXXXX` at `at`, or of a surrogate pair, and its end. Return nil if it is
-- invalid.
local function unicode(text, at)
  local hex = find(text, "^%x%x%x%x", at + 2) and sub(text, at + 2, at + 5)
  if not hex then return nil end
  local code = tonumber(hex, 16)
  if code < 0xD800 or code > 0xDFFF then return utf8(code), at + 6 end
  if code > 0xDBFF or not find(text, "^\\u%x%x%x%x", at + 6) then return nil end
  local second = tonumber(sub(text, at + 8, at + 11), 16)
  if second < 0xDC00 or second > 0xDFFF then return nil end
  return utf8((code - 0xD800) * 1024 + second - 0xDC00 + 0x10000), at + 12
end

-- Return the number that strtod finds at `at` and its end, or nil. `tonumber` is strtod, but no text may follow.
local function number_at(text, at)
  local word = match(text, "^[%w.()_+-]*", at)
  local length = #word
  while length > 0 do
    local number = tonumber(sub(word, 1, length))
    if number then return number, at + length - 1 end
    length = min(length, LONGEST) - 1
  end
end

local function is_invalid_number(text, at)
  local word = lower(sub(text, at, at + 3))
  return find(word, "^%+") or find(word, "^%-?0[x%d]") or find(word, "^%-?inf") or find(word, "^%-?nan")
end

local text, at, begin, depth
S.on_release(function() text = nil end)

local function decoder(config)
  -- Return the next token: its first character and, for a value, the value. A string is returned as `"`, a number as
  -- `0`, a boolean as `t`, null as `n`, and an error as its text.
  local function token()
    at = find(text, "[^ \t\r\n]", at) or #text + 1
    begin = at
    local first = sub(text, at, at)
    if first == '"' then
      local from = at + 1
      local stop = find(text, '["\\]', from)
      if stop and byte(text, stop) == 34 then
        at = stop + 1
        return '"', sub(text, from, stop - 1)
      end
      local parts, count = {}, 0
      while stop do
        count = count + 1
        parts[count] = sub(text, from, stop - 1)
        if byte(text, stop) == 34 then
          at = stop + 1
          return '"', concat(parts)
        end
        local code = sub(text, stop + 1, stop + 1)
        local character = UNESCAPED[code]
        from = stop + 2
        if code == "u" then
          character, from = unicode(text, stop)
          if not character then
            begin = stop
            return "invalid unicode escape code"
          end
        elseif not character then
          begin = stop
          return "invalid escape code"
        end
        count = count + 1
        parts[count] = character
        stop = find(text, '["\\]', from)
      end
      begin = #text + 1
      return "unexpected end of string"
    end
    if NAMES[first] then
      if first ~= "" then at = at + 1 end
      return first
    end
    if find(first, "[-%d]") then
      if not config.decode_invalid and is_invalid_number(text, at) then return "invalid number" end
    elseif sub(text, at, at + 3) == "true" then
      at = at + 4
      return "t", true
    elseif sub(text, at, at + 4) == "false" then
      at = at + 5
      return "t", false
    elseif sub(text, at, at + 3) == "null" then
      at = at + 4
      return "n", null
    elseif not (find(first, "[fiIntN+]") and config.decode_invalid and is_invalid_number(text, at)) then
      return "invalid token"
    end
    local number, last = number_at(text, at)
    if not number then return "invalid number" end
    at = last + 1
    return "0", number
  end

  local KINDS = { ['"'] = "T_STRING", ["0"] = "T_NUMBER", t = "T_BOOLEAN", n = "T_NULL" }

  local function unexpected(wanted, kind)
    error(format("Expected %s but found %s at character %d", wanted, NAMES[kind] or KINDS[kind] or kind, begin), 0)
  end

  -- Read the array or object that begins with the token `kind`.
  local function container(kind)
    if kind ~= "{" and kind ~= "[" then unexpected("value", kind) end
    depth = depth + 1
    if depth > config.decode_depth then
      error(format("Found too many nested data structures (%d) at character %d", depth, at - 1), 0)
    end
    local is_object, made, count = kind == "{", {}, 0
    local close = is_object and "}" or "]"
    local item
    kind, item = token()
    while kind ~= close do
      count = count + 1
      local key = count
      if is_object then
        if kind ~= '"' then unexpected("object key string", kind) end
        key, kind = item, token()
        if kind ~= ":" then unexpected("colon", kind) end
        kind, item = token()
      end
      if item == nil then item = container(kind) end
      made[key] = item
      kind = token()
      if kind == close then break end
      if kind ~= "," then unexpected(is_object and "comma or object end" or "comma or array end", kind) end
      kind, item = token()
      if kind == close then unexpected(is_object and "object key string" or "value", kind) end
    end
    depth = depth - 1
    if config.marks_arrays and not is_object then setmetatable(made, ARRAY) end
    return made
  end

  return function(...)
    if select("#", ...) ~= 1 then error("bad argument #1 to 'decode' (expected 1 argument)", 0) end
    text = S.text_argument(1, "decode", ...)
    if #text >= 2 and find(sub(text, 1, 2), "%z") then
      error("JSON parser does not support UTF-16 or UTF-32", 0)
    end
    if #text > MAX_BYTES then S.exceed("JSON text is too long: cjson.decode is limited to 32 MB") end
    text, at, depth = sub(text, 1, (find(text, "\0", 1, true) or 0) - 1), 1, 0
    local kind, result = token()
    if result == nil then result = container(kind) end
    kind = token()
    if kind ~= "" then unexpected("the end", kind) end
    return result
  end
end

-- -- settings

local DEFAULTS = {
  sparse_convert = false, sparse_ratio = 2, sparse_safe = 10, encode_depth = 1000, decode_depth = 1000,
  encode_invalid = false, decode_invalid = true, precision = 14, keep_buffer = true, marks_arrays = false,
}
local SETTINGS = { -- function -> its settings: a switch, or an integer with its limits
  encode_sparse_array = { { "sparse_convert" }, { "sparse_ratio", 0, INT_MAX }, { "sparse_safe", 0, INT_MAX } },
  encode_max_depth = { { "encode_depth", 1, INT_MAX } },
  decode_max_depth = { { "decode_depth", 1, INT_MAX } },
  encode_number_precision = { { "precision", 1, 14 } },
  encode_keep_buffer = { { "keep_buffer" } },
  encode_invalid_numbers = { { "encode_invalid" } },
  decode_invalid_numbers = { { "decode_invalid" } },
  decode_array_with_array_mt = { { "marks_arrays" } },
}
local SWITCHES = { on = true, off = false, [true] = true, [false] = false }

local function reset(config)
  for name, value in next, DEFAULTS do config[name] = value end
end

local function option(name, place, given, least, most)
  local kind, problem = type(given), nil
  if not least then
    if SWITCHES[given] ~= nil then return SWITCHES[given] end
    if given == "null" and name == "encode_invalid_numbers" then return given end
    problem = (kind == "string" or kind == "number") and format("invalid option '%s'", given)
      or "string expected, got " .. kind
  elseif kind ~= "number" and kind ~= "string" or not tonumber(given) then
    problem = "number expected, got " .. kind
  else
    local number = S.int(given)
    if number >= least and number <= most then return number end
    place, problem = 1, format("expected integer between %d and %d", least, most)
  end
  error(format("bad argument #%d to '%s' (%s)", place, name, problem), 0)
end

local shared = {} -- in Redis, these settings last until the restart; here, for one script call

local function module(config)
  reset(config)
  local cjson = { decode = decoder(config), null = null, _NAME = "cjson", _VERSION = "2.1.0" }
  function cjson.encode(...)
    if select("#", ...) ~= 1 then error("bad argument #1 to 'encode' (expected 1 argument)", 0) end
    out, size = {}, 0
    write((...), config, 0)
    local encoded = concat(out)
    out = nil
    return encoded
  end
  for name, fields in next, SETTINGS do
    cjson[name] = function(...)
      if config == shared then S.undo(reset, shared) end
      if select("#", ...) > #fields then
        error(format("bad argument #%d to '%s' (found too many arguments)", #fields + 1, name), 0)
      end
      local values = {}
      for i, field in ipairs(fields) do
        local given = select(i, ...)
        if given ~= nil then config[field[1]] = option(name, i, given, field[2], field[3]) end
        values[i] = config[field[1]]
      end
      return unpack(values)
    end
  end
  function cjson.new() return module({}) end
  return S.library(cjson)
end

S.globals.cjson = S.protected(module(shared))
