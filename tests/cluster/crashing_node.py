"""A node that scripts can crash, or block in a C function of Lua that does not return."""

from __future__ import annotations

import ctypes
from typing import Any

from lupa.lua51 import LuaRuntime

from ironkv.__main__ import main
from ironkv.features.scripts import crash_reporter
from ironkv.resp.replies import Reply
from ironkv.state.lua.interpreter import Interpreter

run = Interpreter.run


def run_or_crash(self: Interpreter, sha: bytes, source: bytes, *rest: Any) -> Reply:
    if b"crash" in source:
        ctypes.string_at(0)
    if b"hang" in source:
        LuaRuntime().execute("string.find(string.rep('a', 5000), string.rep('a-', 40) .. 'b')")
    return run(self, sha, source, *rest)


if __name__ == "__main__":
    crash_reporter.HANG_CPU_S = 0.1  # type: ignore[misc]  # the machine may be busy with other tests
    Interpreter.run = run_or_crash  # type: ignore[method-assign]
    main()
