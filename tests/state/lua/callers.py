"""Script callers for tests, and a function that runs a script."""

import hashlib

from ironkv.errors import CommandError
from ironkv.resp.replies import Members, Reply
from ironkv.state.lua.interpreter import Interpreter
from ironkv.system import clock

MANY = {b"list": list, b"tuple": tuple, b"members": Members}
"""Types of large replies, by the name of their command."""


class Ended(Exception):
    """The caller has ended the run."""


class Echo:
    """Answers commands with their arguments, and ends a run after `run_s` seconds of processor time."""

    def __init__(self, run_s: float = 10) -> None:
        self.polls = 0
        self._deadline = clock.cpu_s() + run_s

    def call(self, args: list[bytes]) -> Reply:
        if args[0] == b"fail":
            raise CommandError("ERR failed")
        if args[0] == b"crash":
            raise ZeroDivisionError
        if args[0] == b"map":
            return {b"%d" % n: n for n in range(5_000)}
        if args[0] in MANY:
            return MANY[args[0]](b"%d" % n for n in range(50_000))
        return list(args)

    def may(self, args: list[bytes]) -> bool | None:
        return True if args[0] == b"get" else None

    def poll(self) -> None:
        self.polls += 1
        if clock.cpu_s() > self._deadline:
            raise Ended


def run(interpreter: Interpreter, script: str | bytes, *argv: bytes, caller: Echo | None = None) -> Reply:
    """Return the reply of a script."""
    source = script.encode() if isinstance(script, str) else script
    sha = hashlib.sha1(source).hexdigest().encode()
    return interpreter.run(sha, source, [], list(argv), caller or Echo())
