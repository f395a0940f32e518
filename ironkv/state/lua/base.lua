-- Lua's own functions as scripts see them. Most are C functions. The others replace unsafe ones. With those, a script
-- could change what other scripts use, or catch the error that aborts it. It could also work for long inside C, where
-- no hook runs.

local S = ...
local catchable, need, resume, compile = S.catchable, S.need, S.resume, S.compile
local error, getmetatable, next, pcall, rawequal, rawget, rawset, select, setmetatable, tonumber, type, unpack =
  error, getmetatable, next, pcall, rawequal, rawget, rawset, select, setmetatable, tonumber, type, unpack
local table, find, gsub, rep = table, string.find, string.gsub, string.rep
local getinfo = debug.getinfo

local function is_text(value) return type(value) == "string" or type(value) == "number" end

-- -- errors

-- Like `error`, for functions that replace C functions. After `return f(...)`, a tail call, Lua does not know the
-- script's line any more. So the host looks for a line that returns a call of `name`.
local function raise_at(message, level, name)
  local place = getinfo(level + 1, "S")
  if place and place.what == "tail" then error(S.host.place_of_return(name) .. message, 0) end
  error(message, level + 1)
end

-- Return whether an error may be a message of Lua. A script may raise a string that C would scan for seconds.
local function is_message(problem) return type(problem) == "string" and #problem < 2 ^ 16 end

-- Raise the error of a C function again, with the script's line and the name that the script called.
local function blame(name, problem, level)
  problem = catchable(problem)
  if not is_message(problem) or find(problem, "^attempt to") or find(problem, "^table index")
    or find(problem, "^invalid key") then error(problem, 0) end -- raised by the virtual machine, which adds no position
  raise_at((gsub(problem, "'%?'", "'" .. name .. "'", 1)), level + 1, name)
end

local function checked(name, ok, ...)
  if not ok then blame(name, (...), 3) end
  return ...
end

local function bad_type(wanted, place, name, ...)
  local found = place > select("#", ...) and "no value" or type((select(place, ...)))
  error(string.format("bad argument #%d to '%s' (%s expected, got %s)", place, name, wanted, found), 0)
end

-- Return argument `place` of a library function as a number. `text_argument` returns it as a string.
local function number_argument(place, name, ...)
  local value = select(place, ...)
  if type(value) == "number" then return value end
  return type(value) == "string" and tonumber(value) or bad_type("number", place, name, ...)
end

local function text_argument(place, name, ...)
  local text = select(place, ...)
  if type(text) == "string" then return text end
  return type(text) == "number" and text .. "" or bad_type("string", place, name, ...)
end

-- Convert a number as C does where it expects an int.
local function int(value)
  local number = tonumber(value)
  if not number or number ~= number or number >= 2 ^ 63 or number < -2 ^ 63 then return 0 end
  number = number < 0 and math.ceil(number) or math.floor(number)
  return (number + 2 ^ 31) % 2 ^ 32 - 2 ^ 31
end

-- -- read-only tables

local READONLY = "Attempt to modify a readonly table"
local behind = {} -- a table that a script holds -> the real table

local function protected(real)
  local shown = {}
  behind[shown] = real
  return setmetatable(shown, {
    __index = real,
    __newindex = function() error(READONLY, 2) end,
  })
end

-- Return a table that can be iterated: for a read-only one, a copy.
local function walkable(t)
  local real = behind[t]
  if not real then return t end
  local copy = {}
  for key, value in next, real do copy[key] = value end
  return copy
end

local globals = {}
local G = protected(globals)
setmetatable(globals, {
  __index = function(_, name)
    local kind = type(name)
    if kind ~= "string" and kind ~= "number" then
      error("Second argument to luaProtectedTableError must be a string or number", 2)
    end
    error("Script attempted to access nonexistent global variable '" .. name .. "'", 2)
  end,
})
local globals_meta = protected(getmetatable(globals))

local strings = {}
for name, f in next, string do strings[name] = f end
local strings_meta = protected({ __index = protected(strings) })

function globals.getmetatable(...)
  local value = ...
  if select("#", ...) == 0 then checked("getmetatable", pcall(getmetatable)) end
  if type(value) == "string" then return strings_meta end
  if rawequal(value, G) then return globals_meta end
  if behind[value] then return nil end
  return getmetatable(value)
end

for name, f in next, { setmetatable = setmetatable, rawset = rawset } do
  globals[name] = function(...)
    if behind[...] then error(READONLY, 0) end
    return checked(name, pcall(f, ...))
  end
end

function globals.rawget(...)
  local real = behind[...]
  if real then return rawget(real, (select(2, ...))) end
  return checked("rawget", pcall(rawget, ...))
end

function globals.pairs(...)
  local t = ...
  if type(t) ~= "table" then checked("pairs", pcall(pairs, ...)) end
  return next, walkable(t), nil
end

function globals.next(...)
  local t = ...
  if behind[t] then return next(walkable(t), (select(2, ...))) end
  return checked("next", pcall(next, ...))
end

-- -- errors: a script must not catch the error that aborts it

local function outcome(ok, ...)
  if ok then return true, ... end
  local problem = catchable((...))
  if type(problem) == "table" then
    local text = problem.err
    if is_text(text) then return false, text end
    return false, problem, text
  end
  return false, problem
end

function globals.pcall(...)
  if select("#", ...) == 0 then return false, "attempt to call a boolean value" end -- as in Redis
  return outcome(pcall(...))
end

local function plain_outcome(ok, ...)
  if not ok then catchable((...)) end
  return ok, ...
end

-- Return whether a hook may have raised this error. No hook would run in its handler, so nothing could abort that.
local function is_of_hook(problem)
  return S.stopped() or is_message(problem) and find(problem, "stack overflow$")
end

function globals.xpcall(...)
  local f, handler = ...
  if select("#", ...) < 2 then checked("xpcall", pcall(xpcall, ...)) end
  return plain_outcome(xpcall(f, function(problem)
    if is_of_hook(problem) then return problem end
    return handler(problem)
  end))
end

local threads = {}
for name, f in next, coroutine do threads[name] = f end

function threads.resume(thread, ...)
  if type(thread) ~= "thread" then checked("resume", pcall(coroutine.resume, thread)) end
  return plain_outcome(resume(thread, ...))
end

local function unwrapped(ok, problem, ...)
  if ok then return problem, ... end
  problem = catchable(problem)
  error(problem, type(problem) == "string" and 3 or 0)
end

function threads.wrap(...)
  local thread = checked("wrap", pcall(coroutine.create, ...))
  return function(...) return unwrapped(resume(thread, ...)) end
end

-- -- source code given as text

function globals.loadstring(...)
  local text, name = ...
  if not is_text(text) or not (name == nil or is_text(name)) then checked("loadstring", pcall(loadstring, ...)) end
  if #(text .. "") > S.host.script_bytes then S.exceed("source text is too long: the limit is 4 MB") end
  local f, problem = compile(text .. "", (name or text) .. "")
  if f then return setfenv(f, G) end
  return nil, problem
end

function globals.load(...)
  local f, name = ...
  if type(f) ~= "function" then checked("load", pcall(load, ...)) end
  local pieces = {}
  for piece in f do
    if not is_text(piece) then return nil, "reader function must return a string" end
    if piece == "" then break end
    pieces[#pieces + 1] = piece
  end
  return globals.loadstring(table.concat(pieces), name or "=(load)")
end

-- -- functions with unbounded work in C, or that convert numbers to int without checks

local RESULTS = 8000 -- values that a C function can return

function globals.unpack(...)
  local t, from, to = ...
  if from == nil and to == nil and type(t) == "table" and #t < RESULTS / 2 then return unpack(t) end
  if type(t) == "table" then
    local count = (to == nil and #t or int(to)) - (from == nil and 1 or int(from)) + 1
    if count + select("#", ...) > RESULTS then raise_at("too many results to unpack", 2, "unpack") end
  end
  return checked("unpack", pcall(unpack, ...))
end

local MANY = 4096 -- bytes or elements that C handles in negligible time

local function repeated(text, times) -- C copies byte by byte, `..` does not
  if (#text + 1) * times <= MANY then return rep(text, times) end
  local half = repeated(text, math.floor(times / 2))
  return times % 2 == 1 and half .. half .. text or half .. half
end

function strings.rep(...)
  local text, times = ...
  if not is_text(text) or not tonumber(times) then checked("rep", pcall(rep, ...)) end
  text, times = text .. "", int(times)
  need(#text * times / 1024 * 2)
  return repeated(text, times)
end

local BYTEWISE_MAX = 32 * 2 ^ 20 -- bytes that C copies one by one in about a third of a second

local function first_length(text) return type(text) == "string" and #text or 0 end

local function formatted_length(form, ...) -- `%s` copies a long string at once, and `%q` makes up to four bytes of one
  local length = first_length(form)
  if length == 0 or length > BYTEWISE_MAX then return length end
  if find(form, "q", 1, true) and find(form, "%%[-+ #.%d]*q") then
    for _, argument in next, { ... } do length = length + 4 * first_length(argument) end
  end
  return length
end

-- C handles each byte by itself, which is slow. So scripts with long strings need a look for each call, and one
-- call has a limit. Otherwise SCRIPT KILL could not abort the script for seconds.
for name, length_of in next, {
  format = formatted_length, lower = first_length, reverse = first_length, upper = first_length,
} do
  local f = string[name]
  strings[name] = function(...)
    S.look()
    if length_of(...) > BYTEWISE_MAX then
      S.exceed("resulting string too large: string." .. name .. " is limited to 32 MB, and %q to 8 MB")
    end
    return checked(name, pcall(f, ...))
  end
end

local tables = {}
for name, f in next, table do tables[name] = f end

local MOVED = 2 ^ 18 -- elements that C may move at once: in a sparse table, each can take a microsecond

local SLOWLY = { -- the same as C does, but a hook can abort it
  insert = function(t, place, value)
    for i = #t, place, -1 do rawset(t, i + 1, rawget(t, i)) end
    rawset(t, place, value)
  end,
  remove = function(t, place)
    if place < 1 then return end
    local value, last = rawget(t, place), #t
    for i = place, last - 1 do rawset(t, i, rawget(t, i + 1)) end
    rawset(t, last, nil)
    return value
  end,
}

-- Both move all elements behind a place. A sparse table may seem to have 2^30 of them.
for _, name in ipairs({ "insert", "remove" }) do
  local f = table[name]
  tables[name] = function(...)
    local t, place, value = ...
    if behind[t] and name == "insert" then error(READONLY, 0) end
    if place and type(t) == "table" and (name == "remove" or select("#", ...) == 3) and tonumber(place) then
      local moves = #t - int(place)
      if moves > 2 ^ 25 then raise_at("table is too sparse", 2, name) end
      if moves > MOVED then return SLOWLY[name](t, int(place), value) end
      if moves > MANY / 16 then S.look() end
    end
    return checked(name, pcall(f, ...))
  end
end

local JOINED = 256 -- elements that C joins between two looks: it needs a microsecond or more for a number

local function joined(t, separator, from, to)
  local parts = {}
  for at = from, to, JOINED do
    S.look()
    local ok, part = pcall(table.concat, t, separator, at, math.min(at + JOINED - 1, to))
    if not ok then error(part, 0) end
    parts[#parts + 1] = part
  end
  return table.concat(parts, separator)
end

local function is_index(value) return value == nil or tonumber(value) end

function tables.concat(...)
  local t, separator, from, to = ...
  if type(t) == "table" and (separator == nil or is_text(separator)) and is_index(from) and is_index(to) then
    from, to = from and int(from) or 1, to and int(to) or #t
    local separators = (to - from) * first_length(separator)
    if separators > BYTEWISE_MAX then
      S.exceed("resulting string too large: table.concat is limited to 32 MB of separators")
    end
    if to - from >= JOINED or separators > MANY then return checked("concat", pcall(joined, t, separator, from, to)) end
  end
  return checked("concat", pcall(table.concat, ...))
end

-- The comparison is always a Lua function, so that a hook can abort the sort.
function tables.sort(...)
  local t, order = ...
  if type(t) ~= "table" then checked("sort", pcall(table.sort, ...)) end
  if order == nil then
    order = function(a, b) return a < b end
  elseif type(order) == "function" and getinfo(order, "S").what == "C" then
    local by_c = order
    order = function(a, b) return by_c(a, b) end
  end
  local ok, problem = pcall(table.sort, t, order)
  if ok then return end
  problem = catchable(problem)
  if is_message(problem) then problem = gsub(problem, "^base:%d+: ", "") end
  if type(problem) == "string" and (find(problem, "^invalid order") or find(problem, "^bad argument")) then
    blame("sort", problem, 2)
  end
  error(problem, 0)
end

local function places(t, i)
  if i < #t then return i + 1, rawget(t, i + 1) end
end

for name, iterate in next, {
  foreach = function(t) return next, walkable(t) end,
  foreachi = function(t) return places, t, 0 end,
} do
  tables[name] = function(...)
    local t, f = ...
    if type(t) ~= "table" or type(f) ~= "function" then checked(name, pcall(table[name], ...)) end
    for key, value in iterate(t) do
      local result = f(key, value)
      if result ~= nil then return result end
    end
  end
end

function globals.collectgarbage(what) return what == "count" and collectgarbage("count") or 0 end

local null = newproxy(true) -- cjson.null, in Redis a pointer
getmetatable(null).__tostring = function() return "userdata: (nil)" end
behind[null] = {}

for _, name in ipairs({
  "assert", "error", "gcinfo", "ipairs", "rawequal", "select", "tonumber", "tostring", "type",
}) do
  globals[name] = _G[name]
end
globals._G, globals._VERSION = G, _VERSION
globals.string, globals.table, globals.coroutine = strings_meta.__index, protected(tables), protected(threads)
-- Only the leader runs a script, and it logs the effects. So a clock cannot make replicas differ.
globals.os = protected({ clock = os.clock })

S.G, S.globals, S.strings, S.behind, S.protected, S.null = G, globals, strings, behind, protected, null

-- Wrap the functions of a library, so that their errors get the script's line.
function S.library(functions)
  for name, f in next, functions do
    if type(f) == "function" then functions[name] = function(...) return checked(name, pcall(f, ...)) end end
  end
  return functions
end

S.checked, S.is_text, S.RESULTS = checked, is_text, 7000 -- values that a library can return
S.number_argument, S.text_argument, S.int, S.raise_at = number_argument, text_argument, int, raise_at
getmetatable("").__index = strings
