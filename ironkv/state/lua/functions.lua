-- Libraries of functions. A library's code runs once per Lua state and registers its functions. Its local variables
-- persist between calls.

local S = ...
local globals, protected, raise, redis, is_text = S.globals, S.protected, S.raise, S.redis, S.is_text
local find, lower = string.find, string.lower

local registered -- name -> function, while a library's code runs
local list -- name, description or false, and flags of each of them

-- -- redis.register_function

local FLAGS = { "no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys" }
local IS_FLAG = {}
for i = 1, #FLAGS do IS_FLAG[FLAGS[i]] = true end

-- Return the flags that a table names, in Redis's order, or nil if one is unknown.
local function flags_of(t)
  local given, flags, place = {}, {}, 1
  while rawget(t, place) ~= nil do
    local flag = rawget(t, place)
    flag = is_text(flag) and lower(flag)
    if not IS_FLAG[flag] then return nil end
    given[flag] = true
    place = place + 1
  end
  for i = 1, #FLAGS do
    if given[FLAGS[i]] then flags[#flags + 1] = FLAGS[i] end
  end
  return flags
end

local function named(t)
  if type(t) ~= "table" then
    raise("calling redis.register_function with a single argument is only applicable to Lua table "
      .. "(representing named arguments).")
  end
  for key in next, t do
    if not is_text(key) then raise("named argument key given to redis.register_function is not a string") end
  end
  local found = {}
  for key, value in next, t do
    key = lower(key)
    if key == "function_name" or key == "description" then
      if not is_text(value) then raise(key .. " argument given to redis.register_function must be a string") end
      value = value .. ""
    elseif key == "callback" then
      if type(value) ~= "function" then
        raise("callback argument given to redis.register_function must be a function")
      end
    elseif key == "flags" then
      if type(value) ~= "table" then
        raise("flags argument to redis.register_function must be a table representing function flags")
      end
      value = flags_of(value) or raise("unknown flag given")
    else
      raise("unknown argument given to redis.register_function")
    end
    found[key] = value
  end
  if not found.function_name then raise("redis.register_function must get a function name argument") end
  if not found.callback then raise("redis.register_function must get a callback argument") end
  return found.function_name, found.callback, found.description, found.flags
end

local function in_a_row(name, callback)
  if not is_text(name) then raise("first argument to redis.register_function must be a string") end
  if type(callback) ~= "function" then raise("second argument to redis.register_function must be a function") end
  return name .. "", callback
end

local function register(...)
  if not registered then raise("redis.register_function can only be called on FUNCTION LOAD command") end
  local given = select("#", ...)
  if given < 1 or given > 2 then raise("wrong number of arguments to redis.register_function") end
  local name, callback, description, flags = (given == 1 and named or in_a_row)(...)
  if not find(name, "^[a-zA-Z0-9_]+$") then -- also for functions: the message is Redis's
    raise("Library names can only contain letters, numbers, or underscores(_) and must be at least one character long")
  end
  if registered[name] then raise("Function already exists in the library") end
  registered[name] = callback
  list[#list + 1] = { name, description or false, flags or {} }
end

-- -- globals while a library's code runs: a reduced `redis`. Its functions later see all globals of scripts.

local missing = getmetatable(globals)
local while_loading = setmetatable({
  redis = protected(setmetatable({
    register_function = register, log = redis.log,
    LOG_DEBUG = redis.LOG_DEBUG, LOG_VERBOSE = redis.LOG_VERBOSE,
    LOG_NOTICE = redis.LOG_NOTICE, LOG_WARNING = redis.LOG_WARNING,
    REDIS_VERSION = redis.REDIS_VERSION, REDIS_VERSION_NUM = redis.REDIS_VERSION_NUM,
  }, missing)),
}, missing)
local world = { __index = globals, __newindex = getmetatable(S.G).__newindex }
local environment = setmetatable({}, world)

local libraries = {} -- digest -> name -> function

-- Run a library's code. The reply is `list`.
function S.load_library(digest, text)
  local code, kind = S.load(text, "@user_function", environment)
  if kind then return code, kind end
  registered, list, world.__index = {}, {}, while_loading
  local reply, how, place = S.run(function()
    code()
    return list
  end)
  libraries[digest] = registered
  registered, world.__index = nil, globals
  return reply, how, place
end

-- Return a function that calls a library's function like a script, with its arguments in KEYS and ARGV.
function S.function_of(digest, name)
  local f = libraries[digest][name]
  local function call()
    local keys, argv = globals.KEYS, globals.ARGV
    globals.KEYS, globals.ARGV = nil, nil
    return (f(keys, argv)) -- not a tail call: Lua would attribute it to the library
  end
  S.passes_on[call] = true
  return call
end

function S.forget() libraries = {} end
