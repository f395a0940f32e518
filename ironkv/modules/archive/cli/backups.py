"""What the subcommands for backups and archives share: keys, histories, and opening a backup file."""

import argparse
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from ironkv import exit_status
from ironkv.cli import arguments
from ironkv.cli.failure import Refused, WrongUsage
from ironkv.cli.files import reading
from ironkv.modules.archive.store import bucket, encryption, histories
from ironkv.modules.archive.store.backup_file import Reader
from ironkv.modules.archive.store.catalog import shown_time
from ironkv.modules.archive.store.encryption import Keys
from ironkv.modules.archive.store.histories import History
from ironkv.modules.archive.store.objects import Archive
from ironkv.system.user_input import read_text

SUFFIX: Final = ".backup"
"""Suffix of the file names in the backup of a sharded cluster."""


def add_recipients(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "-r", "--recipient", action="append", default=[], metavar="KEY",
        help="encrypt with this public key (age or SSH); may be repeated",
    )  # fmt: skip
    parser.add_argument(
        "-R", "--recipients-file", type=arguments.path, action="append", default=[], metavar="FILE",
        help="encrypt with the public keys in this file",
    )  # fmt: skip


def recipients(options: argparse.Namespace) -> Keys:
    """Return the public keys that the options name. Raises WrongUsage, OSError."""
    given = [("--recipient", key) for key in options.recipient]
    return _parsed(encryption.recipients, given + _texts(options.recipients_file))


def identities(options: argparse.Namespace) -> Keys:
    """Return the private keys that the options name. Raises WrongUsage, OSError."""
    return identities_in(options.identity)


def identities_in(files: Sequence[Path]) -> Keys:
    """Return the private keys in these files. Raises WrongUsage, OSError."""
    return _parsed(encryption.identities, _texts(files))


def _texts(files: Sequence[Path]) -> list[tuple[str, str]]:
    return [(str(file), read_text(file)) for file in files]


def _parsed(parse: Callable[[str], Keys], texts: list[tuple[str, str]]) -> Keys:
    keys: list[object] = []
    for source, text in texts:
        try:
            keys += parse(text)
        except ValueError as error:
            raise WrongUsage(f"{source}: {error}") from None
    return keys


@contextmanager
def opened(path: Path | None, keys: Keys = ()) -> Iterator[Reader]:
    """Open a backup, which may be encrypted; None: standard input. Raises FatalError, Refused, OSError."""
    name = "standard input" if path is None else str(path)
    with reading(path) as stream, encryption.decrypting(stream, keys, name) as plain:
        yield Reader(plain, name)


def add_history(parser: argparse.ArgumentParser, text: str, *, required: bool = False) -> None:
    parser.add_argument("--history", default="", required=required, metavar="ID", help=text)


def listed(location: str, keys: Keys = ()) -> list[History]:
    """Return the histories of an archive, the oldest first. Raises Refused if there is none, and OSError."""
    found = histories.read_histories(bucket.Bucket(location), keys)
    if not found:
        raise Refused(
            f"there is no archive at {location}: check the URL, including its prefix", exit_status.NO_INPUT
        )
    return found


def named(found: Sequence[History], history_id: str) -> Archive:
    """Return the folder of the history with this ID, which may be that of a single shard. Raises Refused."""
    archives = [each.archive for each in found] + [folder.archive for each in found for folder in each.shards]
    for archive in archives:
        if archive.history_id == history_id:
            return archive
    raise Refused(
        f"the archive has no history {history_id}. Use the ID of one of its histories: "
        f"{', '.join(each.id for each in found)}"
    )


def chosen_history(
    options: argparse.Namespace, location: str, keys: Keys, index: int, time_ms: int
) -> History:
    """Return the history to restore from the archive at the URL `location`.

    An archive has one *history*, or Raft log, for the original cluster and for each cluster that was restored
    from it. The operator can name one with --history. Without that option, the choice follows from the log
    entry `index` or the time `time_ms` to restore. If the choice is ambiguous, this lists the histories on
    standard error, and raises Refused.
    """
    found = listed(location, keys)
    for history_id in options.history:
        named(found, history_id)
    try:
        chosen = histories.choose(found, options.history, index, time_ms)
    except histories.ChoiceNeeded as doubt:
        for each in found:
            print(summary(each), file=sys.stderr)
            for folder in each.shards:
                if len(histories.of_same_log(each.shards, folder.archive)) > 1:
                    of_shard = summary(History(folder.archive, folder.catalog))
                    print(f"  {folder.name}: {of_shard}", file=sys.stderr)
        raise Refused(f"{doubt}: choose one with --history ID") from None
    if len(found) > 1 and not (options.quiet or options.history):
        print(f"restoring {summary(chosen)}", file=sys.stderr)
    return chosen


def summary(history: History) -> str:
    """Return one line that says where a history comes from, and how far it reaches."""
    parts = []
    if (origin := history.origin) is not None:
        point = f"entry {origin.entry} ({shown_time(origin.time_ms)})"
        parts.append(f"restored from {origin.cluster_id} at {point}")
        parts.append(f"started at {shown_time(origin.continued_ms)}")
    if history.archive.side is not None:
        parts.append("shares a folder with the writes of a copy of the cluster")
    elif history.archive.branch:
        parts.append(f"a branch of {history.archive.cluster_id}")
    end = history.end
    parts.append("no snapshot yet" if end is None else f"last write at {shown_time(end.time_ms)}")
    return f"history {history.id or 'unknown'}: {', '.join(parts)}"
