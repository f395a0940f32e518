"""`ironkv skip`: find the log entry that a node cannot apply, and remove the entry or one of its items.

An *item* is one request in an entry, such as a command or a whole transaction. The *journal* is a node's copy
of the Raft log on disk.

All replicas apply the same log. So an entry that crashes one node usually crashes all of them, and does so
again at every restart. The operator uses this tool in two passes:

    ironkv skip DIR                                    replays the log, and prints the failing entry
    ironkv skip DIR --index I --term T --checksum C    replaces that entry in the journal

The term and the checksum ensure that the operator skips the same entry on every node. The replacement keeps
the index and the term of the entry, so Raft does not notice the change (see `storage.skips`).
"""

import argparse
import ctypes
import mmap
import os
import shlex
import signal
import sys
import time
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from itertools import count
from multiprocessing.connection import Connection, Pipe
from pathlib import Path
from typing import Any, Final, NoReturn

from ironkv.cli import arguments, output
from ironkv.cli.failure import Refused, WrongUsage
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.cli.offline.log_listing import commands_in
from ironkv.errors import FatalError, OtherVersion
from ironkv.raft.messages import Entry, EntryKind
from ironkv.state.machine import entry_codec
from ironkv.state.machine.items import Deferred
from ironkv.storage.advice import UPGRADE_GUIDE, is_single_server
from ironkv.storage.codec import checksum_of
from ironkv.storage.skips import SKIPPED, Skip, read_skips, record_skip
from ironkv.system.child_python import start_module
from ironkv.system.memory_file import memory_file

TIMEOUT_S: Final = 60.0
SHOWN: Final = 20
"""Maximum number of commands to print for one entry."""
SHOWN_BYTES: Final = 60
"""Maximum number of bytes to print for one argument."""

EPILOG = """\
examples:
  ironkv skip data/node1                                                    # only find the failing entry
  ironkv skip data/node1 --index 81 --item 3                                # only show this item
  ironkv skip data/node1 --index 81 --term 1 --checksum 54a1179e --item 3   # skip one item
  ironkv skip data/node1 --index 81 --term 1 --checksum 54a1179e            # skip the whole entry

A log entry consists of items. An item is one write command, one transaction, or the writes of one script.
Skipped writes are lost, even if their clients received OK.

Stop all nodes, and run the same skip on every node. Otherwise a node that applies the entry would have
different data than the others. If any running node can apply the entry, do not skip the entry: upgrade the
other nodes to the version of that node instead.

Without --index, the exit status is 1 if an entry cannot be applied."""


@dataclass(frozen=True, slots=True)
class Failure:
    """The first entry that cannot be applied, and the reason."""

    index: int
    item: int
    """Number of the failing item, counting from 1 as in `Skip`; 0 if no single item is to blame."""
    why: str

    def __str__(self) -> str:
        return f"item {self.item} of entry {self.index}" if self.item else f"entry {self.index}"


class _Position(ctypes.Structure):
    """The entry and item that the child process is applying. Shared memory keeps them after a crash."""

    _fields_ = [("index", ctypes.c_uint64), ("item", ctypes.c_uint64)]


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = EPILOG
    arguments.add_directory(parser)
    parser.add_argument(
        "--index",
        type=arguments.index,
        metavar="I",
        help="show this entry, or skip it with --term and --checksum",
    )
    parser.add_argument("--term", type=arguments.index, metavar="T", help="term of the entry to skip")
    parser.add_argument("--checksum", metavar="HEX", help="checksum of the entry to skip")
    parser.add_argument(
        "--item",
        type=arguments.index,
        default=0,
        metavar="N",
        help="skip only this item of the entry, counting from 1",
    )
    parser.add_argument(
        "--force",
        action="store_true",
        help="skip the entry even if it can be applied, or if another entry fails first",
    )
    parser.add_argument(
        "--timeout", type=arguments.seconds, default=TIMEOUT_S, metavar="S",
        help="treat an entry as failed if applying it takes more seconds than this (default: %(default)g)",
    )  # fmt: skip
    arguments.add_json(parser)
    arguments.add_quiet(parser)


def run(options: argparse.Namespace) -> int:
    """Run `ironkv skip`, which finds, shows or skips an entry. Return the exit status."""
    if options.term is None and options.checksum is None:
        if options.index is not None:
            return _show(options)
        if options.item:
            raise WrongUsage("--item needs --index")
        return _find(options)
    if None in (options.index, options.term, options.checksum):
        raise WrongUsage("to skip an entry, --index, --term and --checksum must be given together")
    return _skip(options)


def skipped_checksum(entry: Entry) -> str | None:
    """If this no-op stands in for a skipped entry, return the checksum of that entry. Otherwise None."""
    if entry.kind is EntryKind.NOOP and entry.data.startswith(SKIPPED):
        return entry.data.removeprefix(SKIPPED).decode("ascii", "replace")
    return None


# -- find the entry


def _find(options: argparse.Namespace) -> int:
    """Replay the log, and print the first entry that fails. Return 1 if there is one, and otherwise 0."""
    with OfflineNode(options.directory):
        pass  # raises if a node uses the directory
    failure = first_failure(options.directory, options.timeout, options.quiet)
    if failure is None:
        text = (
            "every entry can be applied: there is nothing to skip. If the node has logged that an entry "
            "has blocked it, run the command in that log message instead"
        )
        _print(options, text, found=None)
        return 0
    with OfflineNode(options.directory) as node:
        (entry,) = node.entries(failure.index, failure.index)
    heading = f"{failure} of term {entry.term} cannot be applied: {failure.why}"
    _print_entry(options, heading, entry, failure.item, failure.why)
    return 1


def _show(options: argparse.Namespace) -> int:
    """Print the entry that `--index` names, and the command that would skip it.

    The operator gets the index from the log messages of a node that hangs while it applies the entry. An
    offline replay may not hang at that entry, because the replay omits work that only a running node does,
    such as updating search indexes and waking blocked clients. So the printed command includes `--force`,
    which skips the entry even if the replay succeeds.
    """
    with OfflineNode(options.directory) as node:
        if not node.journal.first_index <= options.index <= node.journal.last_index:
            raise Refused(
                f"the journal of {options.directory} does not hold entry {options.index}: check --index. "
                f"`ironkv dump {shlex.quote(str(options.directory))}` shows which entries this node's "
                "Raft log has"
            )
        (entry,) = node.entries(options.index, options.index)
    if entry.kind is not EntryKind.BATCH:
        raise Refused(f"entry {entry.index} holds no commands")
    if options.item and not _contents(entry, options.item):
        raise Refused(f"entry {entry.index} has no commands in item {options.item}")
    _print_entry(options, f"entry {entry.index} of term {entry.term} holds:", entry, options.item, None)
    return 0


def _print_entry(options: argparse.Namespace, heading: str, entry: Entry, item: int, why: str | None) -> None:
    """Print an entry, or only one item of it, and the command that skips it.

    `item` is the number of the item, or 0 for the whole entry. `why` is the error from the replay, or None if
    the operator has chosen the entry.
    """
    command = (
        f"ironkv skip {shlex.quote(str(options.directory))} --index {entry.index} --term {entry.term} "
        f"--checksum {checksum_of(entry)}"
    )
    if item:
        command += f" --item {item}"
    if why is None:
        command += " --force"
    contents = _contents(entry, item)
    found = {
        "index": entry.index, "term": entry.term, "checksum": checksum_of(entry), "why": why,
        "item": item or None, "bytes": len(entry.data), "holds": contents,
    }  # fmt: skip
    text = [heading, *(f"  {each}" for each in contents)]
    if is_single_server(options.directory):
        text.append("To discard these writes and continue, make a copy of the directory and then run:")
    else:
        text.append("Do not skip this entry if any other node can apply it.")
        text.append(
            "To discard these writes and continue, stop all nodes, copy their directories, and run this "
            "for each node:"
        )
    text.append(f"  {command}")
    _print(options, "\n".join(text), found=found)


def first_failure(directory: Path, timeout_s: float, quiet: bool = True) -> Failure | None:
    """Return the first entry that fails, crashes or takes more than `timeout_s`, or None if there is none.

    The first replay applies whole entries, as a node does. If an entry fails, a second replay tracks the
    items of that entry to find the failing one. Raises FatalError if the directory is damaged or too old, or
    if the only failure is that of a write, which a node gets past without a skip.
    """
    failure = _replay_in_child(directory, timeout_s, quiet, 0)
    if failure is None:
        return None
    again = _replay_in_child(directory, timeout_s, quiet, failure.index)
    return again if again is not None and again.index == failure.index else failure


def _replay_in_child(directory: Path, timeout_s: float, quiet: bool, examined: int) -> Failure | None:
    """Run `_replay` in a child process, because the replay may crash or hang just as the node did."""
    with ExitStack() as stack:
        shared = stack.enter_context(memory_file())  # the disk may be full, and so may /dev/shm
        shared.truncate(ctypes.sizeof(_Position))
        applying = _Position.from_buffer(mmap.mmap(shared.fileno(), 0))
        receiver, sender = Pipe(duplex=False)
        stack.enter_context(receiver)
        with sender:
            files = shared.fileno(), sender.fileno()
            child = stack.enter_context(start_module(__name__, directory, examined, *files, pass_fds=files))
        stack.callback(child.kill)
        index = 0
        since = time.monotonic()
        report = stack.enter_context(output.progress(quiet))
        while not receiver.poll(0.05):
            if index:
                report(f"replaying the journal: entry {index:,}", None)
            if applying.index != index:
                index = applying.index
                since = time.monotonic()
            elif index and time.monotonic() - since > timeout_s:
                return Failure(index, applying.item, f"it takes longer than {timeout_s:g} s")
        try:
            why = receiver.recv()
        except EOFError:
            number = -child.wait()
            why = "the process exited"
            if number > 0:
                why = f"the process was killed by {signal.Signals(number).name}"
    if why is not None and not applying.index:
        raise FatalError(why)
    return Failure(applying.index, applying.item, why) if why is not None else None


def _run_child(directory: Path, examined: int, shared_fd: int, sender_fd: int) -> NoReturn:
    """Run the child process that `_replay_in_child` has started."""
    # Neither Ctrl-C nor the parent's end prints a traceback. A SIGINT that the parent ignores stays ignored.
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        signal.signal(signal.SIGINT, signal.SIG_DFL)
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    applying = _Position.from_buffer(mmap.mmap(shared_fd, 0))
    _replay(directory, examined, applying, Connection(sender_fd, readable=False))
    os._exit(0)  # or Python would free the state key by key


def _replay(directory: Path, examined: int, applying: _Position, sender: Connection) -> None:
    """In a child process, apply the entries after the newest snapshot, and report the first error.

    The error's message, or None if all entries succeed, goes to the parent through `sender`. Before each
    entry, its index is stored in `applying`, where the parent can read it even if the child crashes or hangs.
    For the entry with the index `examined`, the number of each item is stored too, and the replay stops after
    that entry.
    """
    try:
        with OfflineNode(directory) as node:
            machine = node.state(node.manifests[-1].index if node.manifests else 0)
            for entry in node.entries(machine.applied + 1):
                applying.index = entry.index
                if entry.index == examined and entry.kind is EntryKind.BATCH:
                    stamp_ms, items, receipts = entry_codec.decode_all(entry.data)
                    machine.run(entry.index, stamp_ms, _with_markers(items, applying), receipts)
                    break
                machine.apply(entry)
                applying.index = 0  # do not blame this entry if the next one cannot be read
    except OtherVersion as refusal:
        applying.index = 0  # no entry is to blame, and another version can apply them all
        sender.send(str(refusal))
    except Exception as error:
        sender.send(str(error) or repr(error))
    else:
        sender.send(_failed_write(machine.suspect_index) if machine.suspect_index and not examined else None)


def _failed_write(index: int) -> str:
    """Return the message for a write that fails, although the replay gets past its entry.

    The answer "every entry can be applied" would lead the operator to install this version on all nodes.
    """
    return (
        f"a write in entry {index} fails with this version of IronKV, but needs no skip. Another version may "
        f"have applied and acknowledged the write, so do not install this one on other nodes: {UPGRADE_GUIDE}"
    )


def _with_markers(items: list[Any], applying: _Position) -> list[object]:
    """Return the items with a marker before each, which stores the item number in `applying`."""

    def marker(number: int) -> Deferred:
        return Deferred([], partial(setattr, applying, "item", number), reads=False)

    marked: list[object] = []
    numbers = count(1)
    for item in items:
        if type(item) is not int:
            marked.append(marker(next(numbers)))
        marked.append(item)
    return [*marked, marker(0)]


def _contents(entry: Entry, only: int) -> list[str]:
    """Return printable lines for the commands of item number `only`, or of all items if `only` is 0.

    If the entry cannot be decoded, return one line with its first bytes.
    """
    try:
        _, items = entry_codec.decode(entry.data)
    except FatalError:
        return [f"data {output.shown(entry.data, SHOWN_BYTES)}"]
    commands: list[tuple[int, int | None, list[bytes]]] = []
    selected = 0
    number = 0
    for item in items:
        if isinstance(item, int):
            selected = item
            continue
        number += 1
        if only in (0, number):
            commands += ((number, each.database, each.words) for each in commands_in([selected, item]))
    shown = [
        f"item {number}: db{database or 0} {' '.join(output.shown(word, SHOWN_BYTES) for word in words)}"
        for number, database, words in commands[:SHOWN]
    ]
    return shown if len(commands) <= SHOWN else [*shown, f"… and {len(commands) - SHOWN:,} more"]


# -- skip the entry or the item


def _skip(options: argparse.Namespace) -> int:
    """Replace the entry in the journal, after checking that it is the right one and that it fails."""
    name = options.directory
    skip = Skip(options.index, options.term, options.checksum, options.item)
    with OfflineNode(name) as node:
        node.must_be_owner()
        repaired = _repaired(node, skip, options)
    if repaired is None:
        return 0
    if not options.force:
        _require_failure(skip, options)
    with OfflineNode(name, writable=True) as node:
        # Record the skip first. In the other order, a crash could leave a skipped entry that the archive
        # never learns about, and a restore would bring the write back.
        record_skip(name, skip)
        node.journal.replace(repaired)
    _print(options, f"{name}: {skip} is skipped; its writes are lost", skipped=True)
    return 0


def _require_failure(skip: Skip, options: argparse.Namespace) -> None:
    """Raise Refused unless the entry or item to skip is the first one that fails in a replay."""
    failure = first_failure(options.directory, options.timeout, options.quiet)
    if failure is None:
        what = "every entry can be applied"
    elif failure.index != skip.entry or skip.item not in (0, failure.item):
        what = f"{failure} fails first"
    else:
        return
    raise Refused(f"{options.directory}: {what}. Do not skip {skip} (--force skips it anyway)")


def _repaired(node: OfflineNode, skip: Skip, options: argparse.Namespace) -> Entry | None:
    """Return the replacement for the entry, or None if this node's log needs no change.

    No change is needed if the entry is already skipped, or if the log ends before the entry. Raises Refused
    if the entry must not be skipped, for example because a snapshot already includes it.
    """
    index = skip.entry
    name = options.directory
    newest = node.manifests[-1].index if node.manifests else 0
    if index <= max(newest, node.journal.first_index - 1):
        advice = (
            "Do not skip it on any node. This node's version of IronKV can apply the entry, so run that "
            "version on the other nodes"
        )
        if is_single_server(name):
            advice = "It can no longer be skipped"
        raise Refused(
            f"{name} has already applied entry {index}, which is included in the snapshot at entry "
            f"{newest}. {advice}"
        )
    if index > node.journal.last_index:
        last = node.journal.last_index
        if is_single_server(name):
            raise Refused(f"the log in {name} ends at entry {last}, so nothing was skipped")
        record_skip(name, skip)  # the archive's uploader may ask this node for the list of skips
        _print(
            options,
            f"the log in {name} ends at entry {last}: the node will receive the repaired entry from the "
            "leader, so there is nothing to skip in this directory",
            skipped=False,
        )
        return None
    (entry,) = node.entries(index, index)
    if not skip.fits(entry):
        is_recorded = skip in read_skips(name) or (not skip.item and skipped_checksum(entry) == skip.checksum)
        if entry.term == skip.term and is_recorded:
            _print(options, f"{name}: {skip} is already skipped", skipped=True)
            return None
        why = (
            f"{name} holds a different entry {index}, with term {entry.term} and checksum "
            f"{checksum_of(entry)}"
        )
        if entry.term != skip.term and not is_single_server(name):
            why += ". If --index and --term are right, this node needs no skip"
        raise Refused(why)
    if entry.kind is not EntryKind.BATCH:
        raise Refused(f"entry {index} holds no commands: it is internal to Raft and cannot be skipped")
    try:
        return skip.applied(entry)
    except IndexError, FatalError:
        raise Refused(
            f"entry {index} has no item {skip.item} that this version can read, so nothing was skipped: "
            "check --item"
        ) from None


def _print(options: argparse.Namespace, text: str, **facts: object) -> None:
    output.result(options, text, directory=str(options.directory), **facts)


if __name__ == "__main__":
    _run_child(Path(sys.argv[1]), *map(int, sys.argv[2:]))
