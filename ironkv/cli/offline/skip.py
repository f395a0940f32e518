"""`ironkv skip`: find the log entry that a node cannot apply, and replace it with a no-op.

An entry that stops one replica stops all of them, at each start again. The no-op has the index and the term
of the entry that it replaces, so Raft sees the same log. The data of the no-op holds that entry's checksum.
"""

from __future__ import annotations

import argparse
import multiprocessing
import shlex
import signal
import time
from dataclasses import dataclass
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any, Final

from ironkv.cli import arguments, output
from ironkv.cli.failure import Refused, WrongUsage
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.cli.offline.dump import lines_of
from ironkv.errors import Fault
from ironkv.raft.messages import Entry, EntryKind
from ironkv.storage.codec import checksum_of

SKIPPED: Final = b"skipped "
TIMEOUT_S: Final = 60.0
SHOWN: Final = 20
"""Maximum commands of the entry that are listed."""
SHOWN_BYTES: Final = 60
"""Maximum bytes of an argument that are shown."""

EPILOG = """\
examples:
  ironkv skip data/node1                                           # find the entry, change nothing
  ironkv skip data/node1 --index 81 --term 1 --checksum 54a1179e   # skip it

Stop all nodes, and skip the same entry on every node: a replica that applied it would differ from the others.
If any node can apply the entry, do not skip it. Upgrade the other nodes to the version of that node instead.
The writes of a skipped entry are lost, although a client may have received OK.

Without --index, the exit status is 1 if an entry cannot be applied."""


@dataclass(frozen=True, slots=True)
class Failure:
    """First entry that cannot be applied, and the reason."""

    index: int
    why: str


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = EPILOG
    arguments.add_directory(parser)
    parser.add_argument("--index", type=arguments.index, metavar="I", help="skip this entry")
    parser.add_argument("--term", type=arguments.index, metavar="T", help="its term")
    parser.add_argument("--checksum", metavar="HEX", help="its checksum")
    parser.add_argument(
        "--force", action="store_true", help="skip it even if it can be applied or another entry fails first"
    )
    parser.add_argument(
        "--timeout", type=arguments.seconds, default=TIMEOUT_S, metavar="S",
        help="seconds after which an entry counts as impossible to apply (default: %(default)g)",
    )  # fmt: skip
    arguments.add_json(parser)
    arguments.add_quiet(parser)


def run(options: argparse.Namespace) -> int:
    given = [options.index, options.term, options.checksum]
    if any(each is None for each in given) and any(each is not None for each in given):
        raise WrongUsage("--index, --term and --checksum must be given together")
    return _find(options) if options.index is None else _skip(options)


def skipped_checksum(entry: Entry) -> str | None:
    """Return the checksum of the entry that this no-op replaces, or None for any other entry."""
    if entry.kind is EntryKind.NOOP and entry.data.startswith(SKIPPED):
        return entry.data.removeprefix(SKIPPED).decode("ascii", "replace")
    return None


# -- find the entry


def _find(options: argparse.Namespace) -> int:
    with OfflineNode(options.directory):
        pass  # raises if a node uses the directory
    failure = first_failure(options.directory, options.timeout, options.quiet)
    if failure is None:
        _print(options, "every entry can be applied: there is nothing to skip", found=None)
        return 0
    with OfflineNode(options.directory) as node:
        (entry,) = node.entries(failure.index, failure.index)
    command = (
        f"ironkv skip {shlex.quote(str(options.directory))} --index {entry.index} --term {entry.term} "
        f"--checksum {checksum_of(entry)}"
    )
    found = {
        "index": entry.index, "term": entry.term, "checksum": checksum_of(entry), "why": failure.why,
        "bytes": len(entry.data), "holds": _contents(entry),
    }  # fmt: skip
    text = [f"entry {entry.index} of term {entry.term} cannot be applied: {failure.why}"]
    text += [f"  {each}" for each in _contents(entry)]
    text += [
        "To lose these writes and continue, stop all nodes and run this for each node's directory:",
        f"  {command}",
    ]
    _print(options, "\n".join(text), found=found)
    return 1


def first_failure(directory: Path, timeout_s: float, quiet: bool = True) -> Failure | None:
    """Return the first entry that cannot be applied, or None. Raises Fault.

    A child process applies the log, because it may crash or hang as the node does.
    """
    context = multiprocessing.get_context("fork")
    applying: Any = context.Value("Q", 0, lock=False)
    receiver, sender = context.Pipe(duplex=False)
    child = context.Process(target=_replay, args=(directory, applying, sender), daemon=True)
    child.start()
    sender.close()
    index = 0
    since = time.monotonic()
    with output.progress(quiet) as report:  # after the fork, because it has a thread
        while not receiver.poll(0.05):
            report(f"replaying the journal: entry {index:,}", None)
            if applying.value != index:
                index = applying.value
                since = time.monotonic()
            elif index and time.monotonic() - since > timeout_s:
                child.kill()
                child.join()
                return Failure(index, f"it takes longer than {timeout_s:g} s")
    try:
        why = receiver.recv()
    except EOFError:
        child.join()
        number = -(child.exitcode or 0)
        why = f"the process ends by {signal.Signals(number).name}" if number > 0 else "the process ends"
    child.join()
    if why is not None and not applying.value:
        raise Fault(why)
    return Failure(applying.value, why) if why is not None else None


def _replay(directory: Path, applying: Any, sender: Connection) -> None:
    """Apply the entries one by one, and send the first error, or None.

    `applying` holds the index of the current entry.
    """
    try:
        with OfflineNode(directory) as node:
            machine = node.state(node.manifests[-1].index if node.manifests else 0)
            for entry in node.entries(machine.applied + 1):
                applying.value = entry.index
                machine.apply(entry)
    except Exception as error:
        sender.send(str(error) or repr(error))
    else:
        sender.send(None)


def _contents(entry: Entry) -> list[str]:
    """Return the entry's commands, one per line, or its first bytes if it cannot be decoded."""
    try:
        _, commands = lines_of(entry)
    except Fault:
        return [f"data {output.shown(entry.data, SHOWN_BYTES)}"]
    shown = [
        f"db{database or 0} {' '.join(output.shown(word, SHOWN_BYTES) for word in words)}"
        for database, words in commands[:SHOWN]
    ]
    return shown if len(commands) <= SHOWN else [*shown, f"… and {len(commands) - SHOWN:,} more"]


# -- skip the entry


def _skip(options: argparse.Namespace) -> int:
    index = options.index
    name = options.directory
    with OfflineNode(name) as node:
        entry = _checked(node, options)
    if entry is None:
        return 0
    if not options.force:
        failure = first_failure(name, options.timeout, options.quiet)
        if failure is None or failure.index != index:
            what = f"entry {failure.index} fails first" if failure else "every entry can be applied"
            raise Refused(f"{name}: {what}. Do not skip entry {index} (--force skips it anyway)")
    with OfflineNode(name, writable=True) as node:
        record = SKIPPED + checksum_of(entry).encode()
        node.journal.replace(Entry(index, entry.term, EntryKind.NOOP, record))
    _print(options, f"{name}: entry {index} is skipped; its writes are lost", skipped=True)
    return 0


def _checked(node: OfflineNode, options: argparse.Namespace) -> Entry | None:
    """Return the entry to skip, or None if this node needs no change.

    Raises Refused if the entry must not be skipped.
    """
    index = options.index
    name = options.directory
    newest = node.manifests[-1].index if node.manifests else 0
    if index <= max(newest, node.journal.first_index - 1):
        raise Refused(
            f"{name} has applied entry {index}: its snapshot at {newest} includes it. Do not skip it on any "
            "node. This node's version can apply it: run that version on the other nodes"
        )
    if index > node.journal.last_index:
        text = (
            f"{name} ends at entry {node.journal.last_index}: it will receive the no-op from the other nodes"
        )
        _print(options, text, skipped=False)
        return None
    (entry,) = node.entries(index, index)
    if entry.term == options.term and skipped_checksum(entry) == options.checksum:
        _print(options, f"{name}: entry {index} is already skipped", skipped=True)
        return None
    if (entry.term, checksum_of(entry)) != (options.term, options.checksum):
        raise Refused(
            f"{name} holds another entry {index}: of term {entry.term}, with checksum {checksum_of(entry)}"
        )
    if entry.kind is not EntryKind.BATCH:
        raise Refused(f"entry {index} holds no commands: it belongs to Raft and cannot be skipped")
    return entry


def _print(options: argparse.Namespace, text: str, **facts: object) -> None:
    output.result(options, text, directory=str(options.directory), **facts)
