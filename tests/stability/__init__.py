"""What every version 1.x keeps (docs/reference/stability.md).

    test_data         this version loads the recorded data sets, with the same keys, values and TTLs
    test_files        each file of a data directory has a format version, or may be deleted
    test_names        no command, setting, option, exit status or metric of an earlier 1.x has disappeared
    test_json_fields  no field that a subcommand prints with `--json` has disappeared
    contents          reads all data of a cluster with ordinary commands
    record            writes the data set of this version: `python -m tests.stability.record`

A data set is the file `written-by-VERSION.tar.xz`:

    compacted/          the data directories of three nodes after `ironkv compact`: a snapshot, and no writes
    backup              a backup of the same data
    archive/            an archive that begins with a snapshot of the same data, and has the later writes
    killed/             the data directories after those later writes and `kill -9`
    migrating.backup    a backup that was taken during a migration from Redis
    expected.json       what the running cluster replied at each of these points (`Expected`)

Never record a released version again to make a test pass: users have such files, too.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final

import msgspec

FOLDER: Final = Path(__file__).parent
CLUSTER_NAME: Final = "c"
NODES: Final = ("node1", "node2", "node3")


class Expected(msgspec.Struct):
    """Content of `expected.json`."""

    recorded_ms: int
    """Unix time at the end of the recording."""
    archived_snapshot: int
    """Log index of the archive's snapshot."""
    encodings: list[str]
    """Each pair of TYPE and OBJECT ENCODING in the snapshot, such as `set intset`."""
    during_migration: dict[str, Any]
    """Result of `contents.read_keys` at the time of `migrating.backup`."""
    at_snapshot: dict[str, Any]
    """Result of `contents.read_all` at the time of the snapshots and the backup."""
    after_log: dict[str, Any]
    """Result of `contents.read_all` after the later writes."""
