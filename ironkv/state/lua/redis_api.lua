-- The table `redis` for scripts.

local S = ...
local host, stop, protected, is_text = S.host, S.stop, S.protected, S.is_text
local error, modf, rawget, select, tonumber, type = error, math.modf, rawget, select, tonumber, type
local concat, find, reverse, sub = table.concat, string.find, string.reverse, string.sub

local redis = {
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3,
  REDIS_VERSION = host.version, REDIS_VERSION_NUM = host.version_number,
}

-- -- errors

-- Return `text` without line breaks at both ends. One pattern for both would need quadratic time.
local function trimmed(text)
  text = reverse(sub(text, find(text, "[^\r\n]") or #text + 1))
  return reverse(sub(text, find(text, "[^\r\n]") or #text + 1))
end

-- Create an error as scripts see it from `-CODE message`. Without the dash, the code is ERR.
local function failure(text)
  text = sub(text, 1, math.min(find(text, "\0", 1, true) or 2 ^ 20, 2 ^ 20) - 1) -- at most 1 MB
  local code, message = "ERR", text
  if sub(text, 1, 1) == "-" then
    local blank = find(text, " ", 1, true)
    if blank then
      code, message = sub(text, 2, blank - 1), sub(text, blank + 1)
    else
      message = sub(text, 2)
    end
  end
  return { err = code .. " " .. trimmed(message) }
end

local function raise(text) error(failure(text), 0) end

-- -- calling commands

local OK, ABORTED, BAD_ARGUMENT, ERROR, LONG, ARRAY, HELD = 0.5, 1.5, 2.5, 3.5, 4.5, 5.5, 6.5 -- as in interpreter.py
local INLINE = 24 -- more arguments are passed as one table, because lupa copies them all for each of them
local NONE = "Please specify at least one argument for this redis lib call"
local NOT_TEXT = "Lua redis lib command arguments must be strings or integers"

-- Return the arguments as a table, or nil if one is neither a string nor a number. The host copies each of them, even
-- if all are the same string, and the effects hold another copy. So their text must fit into memory twice.
local function listed(...)
  local args, size = { ... }, 0
  for i = 1, select("#", ...) do
    local kind = type(args[i])
    if kind == "string" then
      size = size + #args[i]
    elseif kind ~= "number" then
      return nil
    end
  end
  S.need(2 * size / 1024)
  return args
end

local call, memory_kb = host.call, gcinfo
local function call_many(...) return host.call_many(listed(...)) end

-- Functions by the number that the host returns before an unusual reply. They return the reply, or nil and an error.
local UNUSUAL = {
  [OK] = function() return { ok = "OK" } end,
  [ARRAY] = function(...) return { ... } end,
  [ABORTED] = stop,
  [BAD_ARGUMENT] = function(given) return nil, failure(given == 0 and NONE or NOT_TEXT) end,
  [ERROR] = function(text)
    local problem = failure("-" .. text)
    problem.ignore_error_stats_update = true
    return nil, problem
  end,
  [LONG] = function(reply) -- it may be large: the hook must run more often then
    S.look()
    return reply
  end,
}

-- After `return redis.call(...)`, a large reply goes to the client without entering Lua, where thousands of similar
-- strings would collide and take quadratic time. The script returns PASSED instead, which none of its code can see.
S.PASSED = {}
S.passes_on = setmetatable({}, { __mode = "k" }) -- functions of the sandbox that only return what they call
local getinfo, xpcall = debug.getinfo, xpcall
local TAIL_CALLS = 8 -- a loop of tail calls leaves any number of levels

-- Return whether the function at this level of the stack returns to `run`, with only tail calls in between.
local function returns_to_host(level)
  for above = level + 1, level + TAIL_CALLS do
    local frame = getinfo(above, "Sf")
    if not frame then return false end
    if frame.func == xpcall then
      local runner = getinfo(above + 1, "f")
      return runner ~= nil and runner.func == S.run
    end
    if frame.what ~= "tail" and not S.passes_on[frame.func] then return false end
  end
  return false
end

UNUSUAL[HELD] = function()
  -- The levels are: 1 `returns_to_host`, 2 this function, 3 `result`, 4 redis.call.
  if returns_to_host(4) and host.pass_held() then return S.PASSED end
  local kind, reply = host.take_held()
  return UNUSUAL[kind](reply)
end

local function caller(finish)
  local function result(reply, ...)
    if not UNUSUAL[reply] then return reply end
    return (finish(UNUSUAL[reply](...)))
  end
  return function(...)
    -- Only `call_many` checks whether the arguments and the reply fit into memory. They certainly fit if they would
    -- even with each argument as large as Lua's whole memory.
    local count = select("#", ...)
    local fits = count <= INLINE and 2 * count * memory_kb() < S.limit_kb
    return (result((fits and call or call_many)(...)))
  end
end

redis.call = caller(function(reply, problem) return problem and error(problem, 0) or reply end)
redis.pcall = caller(function(reply, problem) return problem or reply end)

function redis.acl_check_cmd(...)
  if select("#", ...) == 0 then raise(NONE) end
  local allowed = host.may(listed(...))
  if allowed == ABORTED then stop() end
  if allowed == BAD_ARGUMENT then raise(NOT_TEXT) end
  if allowed == nil then raise("Invalid command passed to redis.acl_check_cmd()") end
  if type(allowed) == "string" then raise(allowed) end
  return allowed
end

-- -- the rest

for name, make in next, {
  error_reply = function(text) return failure(sub(text, 1, 1) == "-" and text or "-" .. text) end,
  status_reply = function(text) return { ok = text } end,
} do
  redis[name] = function(...)
    if select("#", ...) == 1 and type(...) == "string" then return make(...) end
    return failure("wrong number or type of arguments")
  end
end

function redis.sha1hex(...)
  if select("#", ...) ~= 1 then raise("wrong number of arguments") end
  return host.sha1(is_text(...) and ... .. "" or "")
end

local LOG_BYTES = 1024

function redis.log(...)
  local given = select("#", ...)
  if given < 2 then raise("redis.log() requires two arguments or more.") end
  local level = tonumber((...))
  if not level then raise("First argument must be a number (log level).") end
  level = modf(level)
  if not (level >= 0 and level <= 3) then raise("Invalid log level.") end
  local words = {}
  for i = 2, given do
    local word = select(i, ...)
    if is_text(word) then words[#words + 1] = sub(word, 1, LOG_BYTES) end
  end
  host.log(level, sub(concat(words, " "), 1, LOG_BYTES))
end

function redis.setresp(...)
  if select("#", ...) ~= 1 then raise("redis.setresp() requires one argument.") end
  local version = modf(tonumber((...)) or 0)
  if version ~= 2 and version ~= 3 then raise("RESP version must be 2 or 3.") end
  S.set_resp(version)
  S.undo(S.set_resp, 2)
end

function redis.set_repl(...)
  if select("#", ...) ~= 1 then raise("redis.set_repl() requires one argument.") end
  local flags = modf(tonumber((...)) or 0)
  if not (flags >= 0 and flags <= 3) then
    raise("Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.")
  end
end

function redis.breakpoint() return false end
function redis.debug() end
function redis.replicate_commands() return true end

S.globals.redis = protected(redis)
S.redis, S.raise = redis, raise
