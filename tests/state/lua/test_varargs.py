"""Functions with many parameters in front of `...` work, and never reach Lua's compiler in that form."""

import struct
from collections.abc import Iterator
from io import BytesIO

import pytest

from ironkv.errors import CommandError
from ironkv.state.lua.interpreter import Interpreter
from ironkv.state.lua.varargs import PARAMETERS_MAX, split_parameters
from tests.state.lua.callers import run

interpreter = Interpreter("7.2.4")

SCRIPTS = {
    "local function f(a, b, c, d, ...) return a end return f(1)": 1,
    "local function f(a, b, c, d, ...) return d == nil and select('#', ...) end return f()": 0,
    "local function f(a, b, c, d, ...) return select('#', ...) end return f(1, 2, 3, 4, nil, nil)": 2,
    "local function f(a, b, c, d, e, f, g, ...) return {a, d, g, ...} end return f(1,2,3,4,5,6,7,8)": [
        1, 4, 7, 8,
    ],
    "local t = {n = 5} function t:f(a, b, c, ...) return self.n + c + ... end return t:f(1, 2, 3, 4)": 12,
    "local function f(a, b, c, d, ...) return arg.n + arg[1] end return f(1, 2, 3, 4, 5, 6)": 7,
    "local function f(a, b, c, d, ...) a = a + d return a, ... end return {f(1, 2, 3, 4, 9)}": [5, 9],
    "local function f(a, b, c, d, ...) if a == 0 then return d end return f(a - 1, b, c, d + 1) end "
    "return f(50000, 0, 0, 0)": 50_000,
    "local function f(a, b, c, d, ...) for i = 1, 2 do if a then a = a + i elseif b then do end end end "
    "repeat a = a + 1 until true local ending = 'end' --[[ end ]] "
    "return (function(e, f, g, h, ...) return a + h end)(1, 2, 3, 4) end return f(1)": 9,
    r"local s = '\\' local function f(a, b, --[[ ) ]] c, -- ," "\n d, ...) return d end return f(1,2,3,4)": 4,
    r"""local s = "\"" return (function(a,b,c,d,...)return(d)end)(1, 2, 3, 4)""": 4,
    r"""return "\" function f(a, b, c, d, ...) end" """: b'" function f(a, b, c, d, ...) end',
    "return [=[]] function f(a, b, c, d, ...) end]=]": b"]] function f(a, b, c, d, ...) end",
    "local function f(a, b, c, d, e) return e end return f(1, 2, 3, 4, 5, ...)": 5,
    "return loadstring('return function(a, b, c, d, ...) return d end')()(1, 2, 3, 4)": 4,
}  # fmt: skip


def parameters_before_dots(code: BytesIO) -> Iterator[int]:
    """Yield the number of parameters of each function with `...` in the bytecode of a Lua 5.1 function."""

    def number(form: str = "i") -> int:
        return int(struct.unpack(form, code.read(struct.calcsize(form)))[0])

    code.read(number("N") + 8)  # the name of the source, and two line numbers
    _, parameters, has_dots, _ = code.read(4)
    if has_dots:
        yield parameters
    code.read(4 * number())  # instructions
    for _ in range(number()):  # constants: nil, a boolean, a number or a string
        kind = number("B")
        code.read(number("N") if kind == 4 else {0: 0, 1: 1, 3: 8}[kind])
    for _ in range(number()):
        yield from parameters_before_dots(code)
    code.read(4 * number())  # line numbers
    for _ in range(number()):  # local variables
        code.read(number("N") + 8)
    for _ in range(number()):  # upvalues
        code.read(number("N"))


@pytest.mark.parametrize("script", SCRIPTS)
def test_function_has_the_result_that_it_has_in_redis(script: str) -> None:
    assert run(interpreter, script) == SCRIPTS[script]


@pytest.mark.parametrize("script", [*SCRIPTS, f"function f({'p, ' * 100}...) end"])
def test_compiled_function_has_few_parameters(script: str) -> None:
    code = BytesIO(run(interpreter, "return string.dump(loadstring(ARGV[1]))", script.encode()))  # type: ignore[arg-type]
    code.read(12)  # the header
    assert max(parameters_before_dots(code)) <= PARAMETERS_MAX == 3


def test_error_has_the_line_number_of_the_original_text() -> None:
    script = "local function f(a,\nb,\nc,\nd,\n...)\nerror('here')\nend\nf()"
    assert "user_script:6: here" in str(run(interpreter, script))


@pytest.mark.parametrize(
    "text",
    [
        "function f(a, b, c, d, ...)",
        "function f(a, b, c, d, ...) end end",
        "function end (a, b, c, d, ...) end",
        "function f(a, b, c, , ...) end",
        "function f(a, b, c, d, ..., e) end",
        f"function f({'p, ' * 201}...) end",
    ],
)
def test_malformed_text_stays_malformed(text: str) -> None:
    with pytest.raises(CommandError, match="Error compiling script"):
        run(interpreter, text)


def test_three_parameters_stay_as_they_are() -> None:
    text = b"function f(a, b, c, ...) end function t:f(a, b, ...) end"
    assert split_parameters(text) == text
