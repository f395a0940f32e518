"""What the subcommands for backups and archives share: URLs, keys, and opening a backup file."""

from __future__ import annotations

import argparse
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from ironkv import exit_status
from ironkv.admin.archive import bucket, encryption
from ironkv.admin.archive.backup_file import Reader
from ironkv.admin.archive.catalog import Catalog
from ironkv.admin.archive.encryption import Keys
from ironkv.admin.archive.objects import Archive
from ironkv.admin.archive.shards import folder_of
from ironkv.cli import arguments
from ironkv.cli.failure import Refused, WrongUsage
from ironkv.cli.files import reading

SUFFIX: Final = ".backup"
"""End of the names of the files in the backup of a sharded cluster."""


def url(text: str) -> str:
    """Check the URL of an archive."""
    try:
        return bucket.normalized(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def add_recipients(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "-r", "--recipient", action="append", default=[], metavar="KEY",
        help="encrypt with age for this public key; may be repeated",
    )  # fmt: skip
    parser.add_argument(
        "-R", "--recipients-file", type=arguments.path, action="append", default=[], metavar="FILE",
        help="encrypt for the public keys in this file",
    )  # fmt: skip


def add_identities(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "-i", "--identity", type=arguments.path, action="append", default=[], metavar="FILE",
        help="decrypt with the private key of age in this file; may be repeated",
    )  # fmt: skip


def recipients(options: argparse.Namespace) -> Keys:
    """Return the public keys that the options name. Raises WrongUsage, OSError."""
    given = [("--recipient", key) for key in options.recipient]
    return _parsed(encryption.recipients, given + _texts(options.recipients_file))


def identities(options: argparse.Namespace) -> Keys:
    """Return the private keys that the options name. Raises WrongUsage, OSError."""
    return _parsed(encryption.identities, _texts(options.identity))


def _texts(files: list[Path]) -> list[tuple[str, str]]:
    return [(str(file), file.read_text(errors="replace")) for file in files]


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
    """Open a backup, which may be encrypted; None: standard input. Raises Fault, Refused, OSError."""
    name = "standard input" if path is None else str(path)
    with reading(path) as stream, encryption.decrypting(stream, keys, name) as plain:
        yield Reader(plain, name)


def listed(location: str, keys: Keys = ()) -> tuple[Archive, Catalog]:
    """Open and list an archive. Raises Refused if there is none, and OSError."""
    archive = Archive(bucket.Bucket(location), identities=keys)
    catalog = archive.catalog()
    if archive.description is None and not (catalog.segments or catalog.snapshots):
        raise Refused(f"{location} holds no archive", exit_status.NO_INPUT)
    return archive, catalog


def further_shards(url: str, first: Catalog, keys: Keys = ()) -> Iterator[tuple[str, Archive, Catalog]]:
    """Open and list the archives of the shards after the first one, and yield them with the shards' names."""
    for name, cluster_id in first.shards:
        archive = Archive(bucket.Bucket(folder_of(url, name, cluster_id)), identities=keys)
        yield name, archive, archive.catalog()
