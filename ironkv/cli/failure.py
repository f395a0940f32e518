"""Errors of the subcommands: each becomes one line on stderr, and an exit status."""

import argparse
import os
import pwd
import re
import sys
from collections.abc import Iterator

from ironkv import exit_status
from ironkv.admin.client.access import Unreachable
from ironkv.admin.client.connection import PASSWORDS, ErrorReply, InvalidReply
from ironkv.admin.client.outcomes import is_rejected_login
from ironkv.cli.advice import with_connection
from ironkv.cli.arguments import one_line
from ironkv.cli.pages import with_full_paths
from ironkv.errors import IronKVError
from ironkv.system.redaction import without_credentials
from ironkv.system.user_input import InputError

_is_other_server = re.compile(r"unknown command .(RAFT|IRONKV)").search
_is_closed = re.compile("closed the connection|reset by peer").search


class Refused(Exception):
    """An expected failure of a subcommand, whose message is printed as one line for the operator.

    `status` is the exit status. If it is None, the status depends on the error that caused this exception
    (`__cause__`), and is 1 by default.
    """

    def __init__(self, message: str, status: int | None = None) -> None:
        super().__init__(message)
        self.status = status


class WrongUsage(Refused):
    """Arguments that contradict each other or lack another one."""

    def __init__(self, message: str) -> None:
        super().__init__(message, exit_status.USAGE)


def confirm(options: argparse.Namespace, question: str) -> None:
    """Ask the user, unless --yes is given. Raises Refused without the answer yes."""
    if options.yes:
        return
    if not sys.stdin.isatty():
        raise WrongUsage("cannot ask for confirmation without a terminal: use --yes")
    print(f"{question} [y/N] ", end="", file=sys.stderr, flush=True)
    if sys.stdin.readline().strip().lower() not in ("y", "yes"):
        raise Refused("not confirmed, so nothing was changed")


def user_name() -> str:
    """Return the name of the user who runs this process, or the user's id if it has no name."""
    try:
        return pwd.getpwuid(os.geteuid()).pw_name
    except KeyError:
        return str(os.geteuid())


def guarded(options: argparse.Namespace) -> int:
    """Run a parsed command line and return its exit status. An error is reported in one line on stderr."""
    try:
        status: int = options.run(options)
        sys.stdout.flush()
        return status
    except Exception as error:
        if not _is_expected(error) and sys.flags.dev_mode:
            raise
        _flush_or_drop()
        if isinstance(error, BrokenPipeError):  # | head
            return 0
        message = with_full_paths(one_line(without_credentials(_describe(error))))
        print(f"{options.program}: error: {with_connection(message, options)}", file=sys.stderr)
        return _status_of(error)


def _flush_or_drop() -> None:
    """Flush stdout. If that fails, redirect it to /dev/null, so that Python's flush at exit succeeds."""
    try:
        sys.stdout.flush()
    except OSError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def _is_of_lmdb(error: BaseException) -> bool:
    # By name, because `ironkv cluster` runs without installed packages.
    return type(error).__module__.partition(".")[0] == "lmdb"


def _is_expected(error: Exception) -> bool:
    expected = Refused | InputError | IronKVError | ErrorReply | InvalidReply | OSError
    return isinstance(error, expected) or _is_of_lmdb(error)


def _describe(error: Exception) -> str:
    if not _is_expected(error):
        return f"internal error, please report it: {error!r} (PYTHONDEVMODE=1 shows where it happened)"
    if _is_of_lmdb(error):
        return f"a file cannot be read or written: {error}"
    if isinstance(error, Unreachable | ConnectionError) and _is_closed(str(error)):
        text = getattr(error, "strerror", None) or error
        return f"{text}: check that the node runs, that this is its client port, and whether it needs --tls"
    if "WRONG_VERSION_NUMBER" in str(error):
        return "the server does not use TLS on this port"
    if isinstance(error, PermissionError) and isinstance(error.filename, str | os.PathLike):
        return f"{os.path.abspath(error.filename)}: {error.strerror} for the user {user_name()}"
    if isinstance(error, OSError) and error.strerror:
        return f"{error.filename}: {error.strerror}" if error.filename else error.strerror
    if _is_other_server(str(error)):
        return "this server is Redis, not an IronKV node: give the address of a node with -h and -p"
    if isinstance(error, InvalidReply):
        return f"{error}: is this the client port of a node?"
    if "NOAUTH" in str(error):
        return f"the node requires a password (NOAUTH): set {PASSWORDS[0]}, or use -a or --askpass"
    return str(error)


def _causes(error: BaseException) -> Iterator[BaseException]:
    """Yield an error's first cause, and then each error that it led to."""
    if error.__cause__ is not None:
        yield from _causes(error.__cause__)
    yield error


def _status_of(error: Exception) -> int:
    if isinstance(error, Refused) and error.status is not None:
        return error.status
    if isinstance(error, InputError):
        return exit_status.USAGE
    if not _is_expected(error):
        return exit_status.FATAL_ERROR
    if is_rejected_login(error):
        return exit_status.NO_PERMISSION
    for cause in _causes(error):
        match cause:
            case ErrorReply():
                return exit_status.FAILED
            case Unreachable() | InvalidReply() | ConnectionError() | TimeoutError() | BlockingIOError():
                return exit_status.UNAVAILABLE
            case FileNotFoundError() | NotADirectoryError() | IsADirectoryError():
                return exit_status.NO_INPUT
            case PermissionError():
                return exit_status.NO_PERMISSION
        if isinstance(cause, IronKVError) or _is_of_lmdb(cause):
            return exit_status.FATAL_ERROR
    return exit_status.FAILED
