-- Limits of a script call: time, memory, and how the host aborts it.
--
-- Lua calls `look` every `step` instructions, and `look` polls the host every millisecond. No hook can interrupt a
-- single instruction or a C function. The most expensive ones (`a .. b`, `a < b`, `text + 1`) take time in proportion
-- to the longest string or table. So `step` shrinks as objects grow: instructions between two looks, times the size of
-- the largest object, stay below `WORK_KB`. The largest object is at most the growth of memory between two looks, plus
-- what may be allocated before the garbage collector runs. The end of each collection calls `measure`.

local S = ...
local host = S.host
local collect, error, sethook, clock = collectgarbage, error, debug.sethook, os.clock
local ceil, min, max = math.ceil, math.min, math.max

for name, f in next, host do
  if type(f) == "userdata" then host[name] = python.as_function(f) end
end

local STEP = 1000
local POLL_S = 0.001
local WORK_KB = 1024 * 1024

local STOP = "script stopped" -- the error that scripts cannot catch
local OUT_OF_MEMORY = "not enough memory"

local stopped = false -- whether the script must be aborted
local step, armed = STEP, STEP -- instructions between two looks: as they should be, and as the hook is set
local looks, next_poll = 0, 0
local used_kb, largest_kb, allowance_kb = 0, 0, 0
local look

local function stop()
  stopped = true
  error(STOP, 0)
end

-- Abort the script for a limit that Redis does not have. No script expects to stop there, with half of its writes done.
function S.exceed(limit)
  host.exceeded(limit)
  stop()
end

local function poll()
  if host.poll() then stop() end
  next_poll = clock() + POLL_S
end

local function arm()
  armed = step
  sethook(look, "", step)
end

-- Each call of `sethook` restarts the count. So the next look raises the step, or it might never come.
local function set_step()
  step = min(STEP, ceil(WORK_KB / (largest_kb + allowance_kb)))
  if step < armed then arm() end
end

local function measure()
  local now_kb = collect("count")
  local growth = now_kb - used_kb
  used_kb = now_kb
  if growth > largest_kb then
    largest_kb = growth
    set_step()
  end
end

function look()
  measure()
  if step ~= armed then arm() end
  looks = looks + 1
  if (step < STEP or looks % 10 == 0) and clock() > next_poll then poll() end
end

-- The finalizer of an object without references. It runs at the end of each garbage collection, which is never
-- incremental. It must not raise errors, because lupa may have caused the collection.
local sentinel = newproxy(true)
getmetatable(sentinel).__gc = function(old)
  newproxy(old)
  measure()
  largest_kb = min(largest_kb, used_kb)
  local growth = used_kb < 4096 and 1 or max(0.05, min(0.3, 0.9 * S.limit_kb / used_kb - 1))
  collect("setpause", 100 + 100 * growth)
  allowance_kb = used_kb * growth
  set_step()
end

-- Ensure that `kb` KB are free. Lua cannot report an error where lupa allocates, and the process would abort.
local function need(kb)
  if kb > largest_kb then
    largest_kb = kb
    set_step()
  end
  if collect("count") + kb > S.limit_kb then
    collect("collect")
    if collect("count") + kb > S.limit_kb then stop() end
  end
end

for _, name in ipairs({ "sha1", "bits", "integer_bytes", "bytes_integer", "float_bytes", "bytes_float" }) do
  local f = host[name]
  host[name] = function(...)
    need(1)
    return f(...)
  end
end

-- Raise the error again if scripts must not catch it. Return any other error.
local function catchable(problem)
  if stopped or problem == OUT_OF_MEMORY then stop() end
  return problem
end

-- Each resumption counts as a look. Otherwise a script could spread its work over many coroutines.
local function resumed(before, ...)
  if armed ~= before then sethook(look, "", armed) end
  return ...
end

local function resume(thread, ...)
  look()
  sethook(thread, look, "", armed)
  return resumed(armed, coroutine.resume(thread, ...))
end

local PIECE = 16 * 1024

-- Compile source text, but never bytecode. Return nil and a message if it is malformed. The parser reads the text in
-- pieces, so that the host can abort a long compilation: some texts need quadratic time.
--
-- The parser of Lua 5.1 does not protect the chunk's name from the garbage collector (CVE-2025-49844). Here `name`
-- protects it, because Lua stores equal strings only once, and the parser's name ends at the first NUL.
local function compile(text, name)
  if #text > host.script_bytes then return nil, "source text is too long" end
  name = name:sub(1, (name:find("\0", 1, true) or 0) - 1)
  if text:byte() == 27 then
    local _, problem = loadstring("\1" .. text:sub(2, 100), name)
    return nil, (problem:gsub("\1", "\27"):gsub("char%(1%)", "char(27)"))
  end
  need(#text / 1024 * 32)
  if text:find("...", 1, true) then
    text = host.split_parameters(text) or stop() -- see varargs.py
  end
  local at = 1
  local f, problem = load(function()
    local piece = text:sub(at, at + PIECE - 1)
    if at > PIECE then poll() end
    at = at + PIECE
    return piece
  end, name)
  if f then return f end
  return nil, catchable(problem)
end

S.look, S.stop, S.need, S.catchable, S.resume, S.compile = look, stop, need, catchable, resume, compile
S.poll = poll
function S.stopped() return stopped end

local releases = {}

-- Register a function that clears what a file remembers of the last script call.
function S.on_release(release) releases[#releases + 1] = release end

-- Let go of all values of the last script call, so that a collection frees them.
function S.release()
  for i = 1, #releases do releases[i]() end
end

local changed, has_changed = {}, false

-- Call `restore(argument)` before the next script call, because a setting lasts for one call.
function S.undo(restore, argument)
  changed[argument], has_changed = restore, true
end

function S.begin()
  stopped = false
  if not has_changed then return end
  for argument, restore in next, changed do restore(argument) end
  changed, has_changed = {}, false
end

sentinel = nil
collect("setstepmul", 0) -- no limit: a collection runs in one step
collect("collect")
sethook(look, "", step)
