-- math: Lua's functions, with Redis's random numbers, which are those of drand48.

local S = ...
local floor, format = math.floor, string.format
local int = S.int

local numbers = {}

local high, low -- the 48 bits of the state, 24 each

local function seed(number)
  local state = (number % 4294967296) * 65536 + 0x330E
  high, low = floor(state / 16777216), state % 16777216
end

local function fraction()
  local product = low * 0xECE66D + 0xB -- the factor is 0x5DEECE66D; all results stay below 2^53
  high = (high * 0xECE66D + low * 0x5DE + floor(product / 16777216)) % 16777216
  low = product % 16777216
  local bits = high * 128 + floor(low / 131072)
  return (bits % 2147483647) / 2147483647
end

function numbers.random(...)
  local share, given = fraction(), select("#", ...)
  if given == 0 then return share end
  if given > 2 then error("wrong number of arguments", 0) end
  local least, most = 1, int(S.number_argument(1, "random", ...))
  if given == 2 then
    least, most = most, int(S.number_argument(2, "random", ...))
  end
  if least > most then error(format("bad argument #%d to 'random' (interval is empty)", given), 0) end
  return floor(share * (most - least + 1)) + least
end

-- A seed that a script sets is valid for this call only. Otherwise the random tokens of the next script would be
-- predictable.
local function seed_at_random() seed(S.host.seed()) end

function numbers.randomseed(...)
  seed(int(S.number_argument(1, "randomseed", ...)))
  S.undo(seed_at_random, "seed")
end

seed_at_random()
S.library(numbers)
for name, value in next, math do numbers[name] = numbers[name] or value end
S.globals.math = S.protected(numbers)
