"""Nothing can abort Lua's matcher in C, so the bound on its steps must never be too low.

`steps_in_c` counts what the matcher of Lua 5.1 does. `patterns.lua` is then loaded with a limit below that
count, and must not hand the match to C.
"""

import random
from importlib.resources import files

import pytest
from lupa import lua51

from ironkv.state.lua.interpreter import Interpreter
from tests.profiles import scaled
from tests.state.lua.callers import Echo, Ended, run

ALPHABET = "a1:.^$"
ITEMS = {
    "a": "a", "1": "1", ":": ":", "%.": ".", "%^": "^", "%$": "$", ".": ALPHABET, "%a": "a", "%d": "1",
    "%w": "a1", "%p": ":.^$", "%D": "a:.^$", "[^:]": "a1.^$", "[a:]": "a:", "[0-9]": "1", "[^%.]": "a1:^$",
}  # fmt: skip
"""Item -> the bytes of `ALPHABET` that it matches."""
SLACK = 4
"""Steps of `steps_in_c` for each step of the bound, which is a quarter of the pattern's length at a place."""
ENOUGH = 30_000

USES_C = b"""
local load = loadstring(...)
return function(name, text, pattern, most_steps)
    local real, strings = string[name], {}
    string[name] = function(subject, ...)
        if subject == text then error("in C", 0) end
        return real(subject, ...)
    end
    load({
        host = {match_steps = most_steps}, strings = strings, poll = function() end, look = function() end,
        is_text = function() return true end, catchable = function() end,
        checked = function(_, ok, problem) return problem end,
    })
    string[name] = real
    debug.sethook(function() error("in Lua", 0) end, "", 20000)
    local _, result = pcall(strings[name], text, pattern, name == "gsub" and "" or nil)
    debug.sethook()
    return result == "in C"
end"""


def steps_in_c(name, text, items, is_anchored, at_end):
    """Count the bytes that C examines, up to `ENOUGH`. `items` are (matching bytes, repeat sign)."""
    steps = 0

    def fits(s, matching):
        nonlocal steps
        steps += 1
        return steps < ENOUGH and s < len(text) and text[s] in matching

    def match(s, p):
        if p == len(items):
            return None if at_end and s < len(text) else s
        matching, sign = items[p]
        if sign == "-":
            while (end := match(s, p + 1)) is None and fits(s, matching):
                s += 1
            return end
        last = s
        while (sign in ("*", "+") or last == s) and fits(last, matching):
            last += 1
        tried = (match(at, p + 1) for at in range(last, s if sign in ("", "+") else s - 1, -1))
        return next((end for end in tried if end is not None), None)

    start = 0
    while start <= len(text):
        end = match(start, 0)
        if is_anchored or (end is not None and name == "match"):
            break
        start = max(end or 0, start + 1)
    return steps


@pytest.mark.extended
def test_the_bound_is_never_too_low() -> None:
    source = files("ironkv.state.lua").joinpath("patterns.lua").read_bytes()
    uses_c = lua51.LuaRuntime(encoding=None).execute(USES_C, source)
    assert uses_c(b"match", b"a:a:a", b"^a*:a*:", 1_000)
    chance = random.Random(3)
    for _ in range(scaled(3_000, in_ci=1_000)):
        name = chance.choice(["match", "gsub", "gmatch"])
        words, items = [], []
        for _ in range(chance.randint(1, 3)):  # a repeat, and often an item that may or may not end it
            for signs in (["*", "+", "-", "?"], ["", "", "", "+", "*", "?", "-"])[: chance.choice([1, 2, 2])]:
                item, sign = chance.choice([*ITEMS]), chance.choice(signs)
                words.append(chance.choice(["{}", "{}", "({})", "(){}"]).format(item + sign))
                items.append((ITEMS[item], sign))
        has_caret, at_end = chance.random() < 0.7, chance.random() < 0.5
        pattern = "^" * has_caret + "".join(words) + "$" * at_end
        if has_caret and name == "gmatch":
            items.insert(0, ("^", ""))
        # Texts on which the items match for long, and the pattern then fails.
        runs = [chance.choice(matching) for matching, _ in items]
        texts = [
            "".join(byte * (30 if sign else 1) for byte, (_, sign) in zip(runs, items, strict=True)),
            "".join(runs[: chance.randint(1, len(runs))]) * 30,
            chance.choice(runs) * 90,
        ]
        text = chance.choice(texts) + chance.choice(ALPHABET)
        steps = steps_in_c(name, text, items, has_caret and name != "gmatch", at_end)
        arguments = (name.encode(), text.encode(), pattern.encode())
        assert not uses_c(*arguments, steps // SLACK), (name, text, pattern, steps)


@pytest.mark.parametrize(
    ("call", "text"),
    [
        ("gmatch('^.*b')()", b"^" * 3_000),
        ("match('^.*:.*:.*:x')", b":" * 150),
        ("match('^a*b?a*b?a*b?c')", b"a" * 150),
        ("match('^a*.a*.a*.c')", b"a" * 150),
        ("match('^a*%aa*%aa*%ac')", b"a" * 150),
    ],
)
def test_a_long_match_can_be_aborted(call: str, text: bytes) -> None:
    class Impatient(Echo):
        def poll(self):
            super().poll()
            if self.polls > 2:  # C would be preceded by one poll, and followed by at most one
                raise Ended

    with pytest.raises(Ended):
        run(Interpreter("7.2.4"), f"return ARGV[1]:{call}", text, caller=Impatient())
