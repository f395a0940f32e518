"""Bloom filters for the serial oracle, whose Redis has none.

As with `documents`, Redis holds a string in place of each filter, and decides about all that surrounds it.
That string lists the items, so the model has no false positives. Neither have the real filters, because there
are only a few items and two layouts. `test_serial.py` checks that for every combination.
"""

from typing import Final

from tests.serial.grammar import templates

CAPACITY: Final = 2
ERROR_RATE: Final = "0.000000001"
"""Options of the filters that do not have the defaults. Such a filter grows twice."""

TEMPLATES: Final = templates(f"""
    BF.RESERVE filter {ERROR_RATE} {CAPACITY}; BF.ADD filter item; BF.ADD filter item;
    BF.MADD filter {{item}}; BF.INSERT filter CAPACITY {CAPACITY} ERROR {ERROR_RATE} ITEMS {{item}};
    BF.INSERT filter NOCREATE ITEMS {{item}}; BF.EXISTS filter item; BF.MEXISTS filter {{item}};
    BF.MEXISTS filter {{item}}; BF.CARD filter; DEL filter; RENAME filter filter;
    COPY filter filter [DB db] [REPLACE]; MOVE filter db; PEXPIRE filter soon; EXPIRE filter s;
    PERSIST filter; PEXPIRETIME filter""")

MODEL: Final = b"""
local function has(key, item)
  return string.find(real.call('GET', key) or '', '<' .. item .. '>', 1, true) and 1 or 0
end
local function add(key, item)
  if has(key, item) == 1 then return 0 end
  real.call('APPEND', key, '<' .. item .. '>')
  return 1
end
local function for_each(command)
  return function(key, ...)
    local replies = {}
    for at, item in ipairs({...}) do replies[at] = command(key, item) end
    return replies
  end
end

commands['BF.EXISTS'] = has
commands['BF.MEXISTS'] = for_each(has)
commands['BF.ADD'] = add
commands['BF.MADD'] = for_each(add)
commands['BF.RESERVE'] = function(key)
  return real.call('SET', key, '', 'NX') or real.error_reply('ERR item exists')
end
commands['BF.INSERT'] = function(key, option, ...)
  if option ~= 'NOCREATE' then return commands['BF.MADD'](key, select(5, ...)) end
  if real.call('EXISTS', key) == 0 then return real.error_reply('ERR not found') end
  return commands['BF.MADD'](key, select(2, ...))
end
commands['BF.CARD'] = function(key)
  local _, count = string.gsub(real.call('GET', key) or '', '<', '')
  return count
end
"""
"""Lua code that adds the BF commands of `TEMPLATES` to the table `commands` (`models`)."""
