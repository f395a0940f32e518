"""`ironkv-server`: reads the settings, runs a node, and reports why it stopped.

The exit statuses are in `ironkv.exit_status`. Only after 69 may another start help.
"""

from __future__ import annotations

import gc
import logging
import os
import resource
import sys
from pathlib import Path

import lmdb
import uvloop

from ironkv import exit_status
from ironkv.config.settings import ConfigError, Settings, load
from ironkv.errors import Fault
from ironkv.storage.integrity_check import check_unlocked
from ironkv.system import log_format
from ironkv.system.open_files import OWN_FILES, raise_open_files_limit


def main() -> None:
    """Run one node until it is asked to stop."""
    os.umask(0o077)  # journal, snapshots and settings contain values and password hashes
    try:
        settings = load(sys.argv[1:], os.environ)
    except ConfigError as error:
        for line in str(error).splitlines():
            print(f"ironkv-server: {line}", file=sys.stderr)
        sys.exit(_status_of(error, exit_status.USAGE))
    log_format.begin(settings.log.level, settings.log.format)
    for warning in settings.warnings:
        logging.warning("%s", warning)
    _fit_maxclients(settings)
    sys.exit(_serve(settings))


def _fit_maxclients(settings: Settings) -> None:
    """Raise the limit on open files for `limits.maxclients`, or else lower the setting, as Redis does."""
    wanted = settings.limits.maxclients
    allowed = settings.limits.maxclients = raise_open_files_limit(wanted)
    if allowed < wanted:
        logging.warning(
            "You requested maxclients of %d requiring at least %d max file descriptors. Current maximum open "
            "files is %d. maxclients has been reduced to %d to compensate for low ulimit. If you need higher "
            "maxclients increase 'ulimit -n'.",
            wanted,
            wanted + OWN_FILES,
            resource.getrlimit(resource.RLIMIT_NOFILE)[0],
            allowed,
        )


def _status_of(error: Exception, otherwise: int) -> int:
    """Return the exit status for an error: a missing file has its own."""
    return exit_status.NO_INPUT if isinstance(error.__cause__, FileNotFoundError) else otherwise


def _serve(settings: Settings) -> int:
    from ironkv.node.crash_reporter import start_reporter

    # A full collection visits every container of the state and would stop the event loop for hundreds of
    # milliseconds. Young garbage is still collected, and long-lived objects of this code form no cycles.
    gc.freeze()
    # The journal's thread needs the interpreter for microseconds at a time. By default it would wait up to 5
    # ms for it, several times per write.
    sys.setswitchinterval(0.0002)
    gc.set_threshold(50_000, 50, 1_000_000)
    try:
        data_dir = Path(settings.node.data_dir)
        check_unlocked(data_dir)
        script_watch = start_reporter(data_dir, settings.node.id)
        # Imported late, to keep the crash reporter's process small: it is a fork of this one.
        from ironkv.http.node_adapter import open_http
        from ironkv.node.node import Node

        node = Node(settings, script_watch, open_http)
        uvloop.run(node.run())
    except (Fault, lmdb.Error) as fault:
        logging.critical("%s", fault)
        return _status_of(fault, exit_status.FAULT)
    except OSError as error:
        logging.critical("%s", error)
        return exit_status.UNAVAILABLE
    return 0


if __name__ == "__main__":
    main()
