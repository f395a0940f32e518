"""Entry points of `ironkv`, `ironkv-dump` and `ironkv-compact`."""

import atexit
import gc
import io
import os
import sys
from collections.abc import Sequence

from ironkv import exit_status
from ironkv.system.log_output import protect_standard_error

# Lazy, so that Ctrl-C during these imports prints no traceback, and --help need not wait for `failure`.
lazy from ironkv.cli.failure import guarded
lazy from ironkv.cli.parser import parse


def main(arguments: Sequence[str] | None = None) -> int:
    """Run a command line, by default that of this process, and return its exit status."""
    _prepare_streams()
    try:
        options = parse(sys.argv[1:] if arguments is None else arguments)
        os.umask(0o077)  # backups, data directories and logs hold values and password hashes
        atexit.register(gc.freeze)  # or Python would free a loaded state key by key, for seconds
        return guarded(options)
    except SystemExit as ended:  # --help, --version, or wrong usage
        return int(ended.code or 0)
    except KeyboardInterrupt:
        return exit_status.INTERRUPTED


def _prepare_streams() -> None:
    for name, mode in (("stdin", "r"), ("stdout", "w")):
        if getattr(sys, name) is None:  # closed by the caller
            setattr(sys, name, open(os.devnull, mode))  # noqa: SIM115
    protect_standard_error()
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):  # marks such as ✓, and file names, in any locale
            stream.reconfigure(errors="backslashreplace")


def dump() -> int:
    """Run `ironkv dump`."""
    return main(["dump", *sys.argv[1:]])


def compact() -> int:
    """Run `ironkv compact`."""
    return main(["compact", *sys.argv[1:]])


if __name__ == "__main__":
    sys.exit(main())
