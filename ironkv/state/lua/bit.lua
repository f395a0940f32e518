-- bit: operations on 32-bit integers, as in LuaJIT's BitOp. The host computes them.

local S = ...
local host, bit, ALL = S.host, {}, -math.huge

for name, count in next, { -- numbers that a function takes; with a minus, at least one and at most so many
  arshift = 2, band = ALL, bnot = 1, bor = ALL, bswap = 1, bxor = ALL, lshift = 2, rol = 2, ror = 2, rshift = 2,
  tobit = 1, tohex = -2,
} do
  bit[name] = function(...)
    local last = count > 0 and count or math.max(1, math.min(select("#", ...), -count))
    local result = S.number_argument(1, name, ...)
    if last == 1 then return host.bits(name, result) end
    for i = last, 2, -1 do result = host.bits(name, result, S.number_argument(i, name, ...)) end
    return result
  end
end

function S.band(a, b) return host.bits("band", a, b) end

S.globals.bit = S.protected(S.library(bit))
