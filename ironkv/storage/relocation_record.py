"""The file by which an operator confirms that a cluster has moved to new addresses.

A node that starts at a new address could be a copy of a node that is still running, so it waits for the
operator's confirmation. With `ironkv relocate`, the operator declares that the nodes at the old addresses
have stopped for good. That command writes the JSON file `relocation` to the data directory. In it, `own` is
this node's new address, and `old` has the members' addresses according to the log. The node deletes the file
once the log has the new addresses (`replication.members.relocation`).
"""

import json
from pathlib import Path
from typing import Final, NamedTuple

from ironkv.errors import FatalError
from ironkv.raft.configuration import Address, addresses_of
from ironkv.storage.directory import replacing
from ironkv.storage.flush import sync_directory

FILE: Final = "relocation"


class RelocationRecord(NamedTuple):
    """Content of the file."""

    own: Address
    old: tuple[tuple[str, Address], ...]


def read_relocation(directory: Path) -> RelocationRecord | None:
    """Return the record, or None if there is none. Raises FatalError if it is damaged."""
    file = directory / FILE
    try:
        content = json.loads(file.read_bytes())
        return RelocationRecord(Address(*content["own"]), addresses_of(content["old"]))
    except FileNotFoundError:
        return None
    except (ValueError, KeyError, TypeError, FatalError) as error:
        raise FatalError(f"{file} cannot be read: {error}. Run `ironkv relocate` again") from None


def write_relocation(directory: Path, record: RelocationRecord) -> None:
    """Write the record durably. Raises OSError."""
    with replacing(directory / FILE) as out:
        out.write(json.dumps({"own": record.own, "old": dict(record.old)}).encode() + b"\n")


def remove_relocation(directory: Path) -> None:
    """Remove the record durably. Raises OSError."""
    (directory / FILE).unlink(missing_ok=True)
    sync_directory(directory)
