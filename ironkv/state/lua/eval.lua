-- Runs compiled code with KEYS and ARGV, from a clean state to a reply or an error.

local S = ...
local globals, behind, reply_of, compile, is_text = S.globals, S.behind, S.reply_of, S.compile, S.is_text
local getinfo, pcall, rawget, rawset, select, sub, tostring, type, xpcall =
  debug.getinfo, pcall, rawget, rawset, select, string.sub, tostring, type, xpcall

local FAILED, STOPPED, MALFORMED, PASSED = 1, 2, 3, 4 -- as in interpreter.py
local OUT_OF_MEMORY = "not enough memory"

-- Return the part of an error's text that the host gets. Decoding a longer one could take seconds.
local function cut(text) return sub(text, 1, 2 ^ 20) end

-- Add the position of an error, as Redis does. After `return redis.call(...)`, a tail call, Lua does not know the line
-- any more and returns -1. The host then looks for it.
local function on_error(problem)
  if S.stopped() then return problem end
  if type(problem) ~= "table" then problem = { err = "ERR " .. tostring(problem) } end
  if behind[problem] then return problem end
  local level, place = 1
  repeat
    level = level + 1
    place = getinfo(level, "Slf")
  until place.func == xpcall or place.what ~= "C" and not S.ours[place.source]
  if place.func ~= xpcall then
    rawset(problem, "source", place.source)
    rawset(problem, "line", place.currentline)
  end
  return problem
end

-- Return the reply; or the error's text, the kind of result, and the position of the error.
local function run(f, keys, argv)
  S.begin()
  globals.KEYS, globals.ARGV = keys, argv
  local ok, value, kind = xpcall(f, on_error)
  if ok and value == S.PASSED then return "", PASSED end
  if ok then
    ok, value, kind = pcall(reply_of, value)
    if kind then return value, kind end
    if ok then return value end
  end
  if S.stopped() or value == OUT_OF_MEMORY then return "", STOPPED end
  if type(value) ~= "table" then return "ERR " .. cut(tostring(value)), FAILED end
  local text, source, line = rawget(value, "err"), rawget(value, "source"), rawget(value, "line")
  text = is_text(text) and cut(text) or "ERR unknown error"
  return text, FAILED, is_text(source) and is_text(line) and cut(source) .. ":" .. cut(line) or nil
end

S.on_release(function() globals.KEYS, globals.ARGV = nil, nil end)

-- Like `run`, with a few keys and arguments passed one by one.
local function run_short(f, count, ...) return run(f, { unpack({ ... }, 1, count) }, { select(count + 1, ...) }) end

-- Compile a script or a library. If it fails, return the message and the kind of result.
local function load(text, name, environment)
  S.begin()
  local ok, f, problem = pcall(compile, text, name)
  if not ok then
    if not S.stopped() then error(f, 0) end
    return "", STOPPED
  end
  if not f then return problem, MALFORMED end
  return setfenv(f, environment)
end

function S.load_script(text) return load(text, "@user_script", S.G) end

S.run, S.run_short, S.load = run, run_short, load

-- Create a table by setting keys one by one, as Redis does. This determines the order of iteration.
function S.keyed(count, keys, values)
  local t = {}
  for i = 1, count do t[keys[i]] = values[i] end
  return t
end
