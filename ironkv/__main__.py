"""`ironkv serve` and `ironkv-server`: reads the settings, runs a node, and reports why it stopped.

`ironkv.exit_status` lists the exit statuses. Status 69 means that a port or the data directory is
unavailable, so simply restarting the node may help. Any other failure needs an operator.
"""

import argparse
import contextlib
import faulthandler
import gc
import glob
import logging
import os
import resource
import shlex
import socket
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

import lmdb
import uvloop

from ironkv import exit_status
from ironkv.config.command_line import describe
from ironkv.config.settings import ConfigError, Settings
from ironkv.config.sources import load_here
from ironkv.errors import FatalError, FatalInternalError, JoinRefused, LoginRejected
from ironkv.storage.integrity_check import check_unlocked
from ironkv.system import clock, log_format, units
from ironkv.system.log_output import protect_standard_error
from ironkv.system.open_files import OWN_FILES, raise_open_files_limit
from ironkv.system.progress import CHECKING
from ironkv.version import full_version

REPORT_EVERY_S = 2.0
GC_THRESHOLDS = (50_000, 50, 2**31 - 1)
"""Arguments of `gc.set_threshold`.

Python runs a full collection after the last number of young ones, which include those of
`features.memory.cycles`. So that number is the largest that Python accepts.
"""


def main() -> None:
    """Run `ironkv-server`."""
    protect_standard_error()
    try:
        sys.exit(serve(sys.argv[1:], "ironkv-server"))
    except KeyboardInterrupt:  # Ctrl-C during the start, before the node handles the signal itself
        sys.exit(exit_status.INTERRUPTED)


def serve(arguments: Sequence[str], program: str) -> int:
    """Run one node until it is asked to stop, and return the exit status."""
    if "--help" in arguments or "-h" in arguments[:1]:
        parser = argparse.ArgumentParser(program)
        parser.add_argument("--version", action="store_true", help="show the version and exit")
        describe(parser)
        parser.print_help()
        return 0
    if "--version" in arguments or "-v" in arguments[:1]:
        print(f"ironkv {full_version()}")
        return 0
    os.umask(0o077)  # journal, snapshots and settings contain values and password hashes
    try:
        settings = load_here(arguments, os.environ)
        _refuse_data_of_redis(settings)
        _begin_log(settings)
    except ConfigError as error:
        return error.report(program)
    directory = os.path.abspath(settings.node.data_dir)
    logging.getLogger("ironkv").info(
        "IronKV %s, pid %d, data directory %s", full_version(), os.getpid(), directory
    )
    if settings.ignored:
        logging.warning("these directives have no effect in IronKV: %s", " ".join(settings.ignored))
    for remark in settings.remarks:
        logging.warning("%s", remark)
    if settings.log.file and "daemonize" in settings.ignored:  # without any output, it would seem to hang
        print(
            f"{program}: running in the foreground, because IronKV ignores `daemonize`. "
            f"The log is in {settings.log.file}",
            file=sys.stderr,
        )
    _warn_of_unused_data(settings)
    _fit_maxclients(settings)
    try:
        return _serve(settings)
    except ConfigError as error:  # the ACL file, which only the node's features can check
        return error.report(program)


def _files_of_redis(settings: Settings) -> list[Path]:
    directory = Path(settings.node.data_dir)
    return [directory / name for name in settings.redis_files if name and os.path.exists(directory / name)]


def _warn_of_unused_data(settings: Settings) -> None:
    """Warn of files in the data directory that look like the node's data, but that the node ignores."""
    for path in _files_of_redis(settings):
        logging.warning(
            "%s is a Redis file that IronKV never updates, so SAVE and BGSAVE fail until you move it away. "
            "For backups, use `ironkv backup`",
            path,
        )
    directory = Path(settings.node.data_dir)
    if not os.path.exists(directory / "identity"):
        for inner in glob.glob("*/identity", root_dir=directory):  # `cp -r new/node1 DIR` leaves this
            logging.warning(
                "the node starts empty: it ignores the data in %s, which is one level below the data "
                "directory",
                (directory / inner).parent,
            )


def _refuse_data_of_redis(settings: Settings) -> None:
    """Raise ConfigError if the node would start empty in a directory where Redis has left data."""
    directory = Path(settings.node.data_dir)
    found = _files_of_redis(settings)
    if not found or os.path.exists(directory / "identity"):
        return
    first, *others = found
    if settings.cluster.enabled:
        command = f"move it away, start the cluster, and run `ironkv import {shlex.quote(first.name)}`"
    else:
        words = ["ironkv", "import", str(first), "--into", f"{settings.node.id}={directory}"]
        if settings.cluster.name != Settings().cluster.name:
            words += ["--cluster", settings.cluster.name]
        command = f"run `{shlex.join(words)}`"
    newer = f" (or name {others[0]}, if that is newer)" if others else ""
    raise ConfigError(
        f"{first} contains Redis data, but the node would ignore it and start empty. To keep the data, stop "
        f"Redis, {command}{newer}. To start empty, choose another --dir"
    )


def _begin_log(settings: Settings) -> None:
    """Configure logging. Raises ConfigError."""
    log = settings.log
    try:
        if log.file and Path(log.file).parent == Path(settings.node.data_dir):
            os.makedirs(settings.node.data_dir, exist_ok=True)
        output = log_format.begin(log.level, log.format, log.file)
        if log.file:
            output.open()  # as in Redis, a wrong path is an error at the start, and only then
    except OSError as error:
        raise ConfigError(f"cannot open {log.file} (log.file): {error.strerror}") from error


@contextlib.contextmanager
def _free_ports(settings: Settings) -> Iterator[None]:
    """Replace port 0 by a free port in the settings, from which the node takes its addresses."""
    server = settings.server
    http = settings.http
    with contextlib.ExitStack() as sockets:
        for section, wanted in ((server, not server.unixsocket), (http, http.enabled)):
            if wanted and not section.port:
                probe = sockets.enter_context(socket.socket())
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                probe.bind(("", 0))
                section.port = probe.getsockname()[1]
        if sys.platform != "linux":  # only Linux lets the node listen while the probe reserves the port
            sockets.close()
        yield


@contextlib.contextmanager
def _pidfile(name: str) -> Iterator[None]:
    """Keep the process id in a file during the block. A failure is only logged, as in Redis."""
    written = False
    try:
        if name:
            Path(name).write_text(f"{os.getpid()}\n")
            written = True
            os.chmod(name, 0o644)
    except OSError as error:
        logging.warning("cannot write %s (node.pidfile): %s", name, error.strerror)
    try:
        yield
    finally:
        if written and os.path.isfile(name):
            with contextlib.suppress(OSError):
                os.unlink(name)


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


def _check_files(directory: Path) -> None:
    """Check the files before LMDB opens them, and log the progress on a slow disk. Raises FatalError."""
    reported_s = clock.boot_s()

    def report(file: Path, size: int) -> None:
        nonlocal reported_s
        if clock.boot_s() - reported_s >= REPORT_EVERY_S:
            reported_s = clock.boot_s()
            logging.info("%s: %s of %s", CHECKING, units.size(size), file)

    check_unlocked(directory, report)


def _serve(settings: Settings) -> int:
    faulthandler.enable()  # a crash in C, for example in Lua, would otherwise leave no trace
    # A full collection visits every container of the state and would stop the event loop for hundreds of
    # milliseconds. Young garbage is still collected (`features.memory.cycles`).
    gc.freeze()
    # The journal's thread needs the interpreter for microseconds at a time. By default it would wait up to 5
    # ms for it, several times per write.
    sys.setswitchinterval(0.0002)
    gc.set_threshold(*GC_THRESHOLDS)
    try:
        _check_files(Path(settings.node.data_dir))
        # Imported late, so that `--help` and an error in the settings need not wait for these. Lazy imports
        # would run after `_free_ports`, and leave other programs more time to take a chosen port.
        from ironkv.features.memory.allocator import configure_allocator
        from ironkv.node.node import Node
        from ironkv.web.node_adapter import open_http

        configure_allocator()
        with _free_ports(settings):
            node = Node(settings, open_http)  # locks the data directory
            with _pidfile(settings.node.pidfile):
                uvloop.run(node.run())
    except FatalInternalError as fault:
        logging.critical("%s", fault, exc_info=fault)
        return exit_status.TEMPORARY_FAILURE
    except (FatalError, lmdb.Error) as fault:
        logging.critical("%s", fault)
        if isinstance(fault, LoginRejected):
            return exit_status.NO_PERMISSION
        if isinstance(fault, JoinRefused):
            return exit_status.USAGE
        if isinstance(fault.__cause__, BlockingIOError):  # another process has locked the data directory
            return exit_status.UNAVAILABLE
        return (
            exit_status.NO_INPUT
            if isinstance(fault.__cause__, FileNotFoundError)
            else exit_status.FATAL_ERROR
        )
    except OSError as error:
        logging.critical("%s", error)
        return exit_status.UNAVAILABLE
    except ConfigError:
        raise
    except Exception:
        logging.critical("internal error. Start the node again, and report this as a bug", exc_info=True)
        return exit_status.TEMPORARY_FAILURE
    finally:
        # The interpreter's last collections would visit the state key by key, a second for each million.
        gc.freeze()
    return 0


if __name__ == "__main__":
    main()
