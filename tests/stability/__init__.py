"""What every later version keeps (docs/upgrade.md).

    test_contents     this version loads each type, encoding and table, with the same keys, values and TTLs
    test_logs         it replays every write command with the same reply and digest, and loads every level
    test_forms        it does so with thousands of other forms of these commands
    test_clusters     it opens the directories, backups and archives of the versions before 1.0
    test_newer_data   it says so if data is of a newer version, and leaves that data as it is
    test_old_logs     it leaves a log of the levels 1 to 3 as it is, and the error's advice works (nightly)
    test_files        each file of a data directory has a format version, or may be deleted
    test_names        no command, setting, option, exit status or metric of an earlier 1.x has disappeared
    test_json_fields  no field that a subcommand prints with `--json` has disappeared
    test_passed_clients  a proxy reads and writes the recorded format of a client that it passes on
    contents          reads all data of a cluster with ordinary commands
    opening           starts nodes on a recording, or restores it
    results           replays a log, with the code of any version
    writes            a request for every write command
    forms             chosen and random requests for the commands on keys
    record            records this version, with `record_contents`, `record_logs` and `record_forms`

The folder `recordings` has files named `KIND-VERSION.tar.xz`. Never delete one, and never record a released
version again to make a test pass: users have such files, too.

contents
    compacted/          the data directories of three nodes after `ironkv compact`: a snapshot, and no writes
    backup              a backup of the same data
    archive/            an archive that begins with a snapshot of the same data, and has the later writes
    killed/             the data directories after those later writes and `kill -9`
    migrating.backup    a backup that was taken during a migration from Redis
    expected.json       what the running cluster replied at each of these points (`Expected`)

logs
    compacted/, backup, archive/, killed/    as above, with the data of `writes`
    commands/           the leader's directory from `killed`
    imported-cluster/   three directories from `ironkv import --into`, with later writes and no later snapshot
    imported/           the first of them
    held/               a directory that the version before has begun, and whose feature level was held
    shard1/, shard2/    the directories of two shards that have moved slots, until the second was removed
    shards-backup/, shards-archive/          the two shards while each had half of the slots
    NAME.results        the digest and the replies after each entry of the directory NAME (`results`)
    NAME.json           what clients have read at that point (`contents`)
    An old version has only those of these files that it could write.

forms
    forms/, forms.results                    the directory of one node that has got the requests of `forms`

clusters, of the versions up to 0.10.0
    node1/ to node3/    a cluster with a snapshot, whose last node was killed; backup is from that cluster
    young-node1/ …      a cluster that was killed before its first snapshot
    shard1/, shard2/    two shards that have moved slots
    archived/, archive/ a node and its archive
    NAME.digests        the digest after each entry of the directory NAME, one a line

early-write
    node1/ to node3/    a cluster of 0.4.0 whose log has `HSET hash a 1` before its first feature level
"""

import re
import tarfile
from pathlib import Path
from typing import Any, Final

import msgspec

FOLDER: Final = Path(__file__).parent
RECORDINGS: Final = FOLDER / "recordings"
CLUSTER_NAME: Final = "c"
NODES: Final = ("node1", "node2", "node3")
SETTINGS_USERS: Final = "configured on >secret ~* +@read"
"""`server.users` of the contents. Nodes that start without it delete that user."""


def number_of(version: str) -> list[int]:
    """Return the major and the minor number of a version."""
    return [*map(int, re.findall(r"\d+", version)[:2])]


def versions_of(kind: str, since: str = "0.0") -> list[str]:
    """Return the versions that have a recording of this kind, the oldest first."""
    names = (path.name.removesuffix(".tar.xz").rpartition("-")[2] for path in RECORDINGS.glob(f"{kind}-*"))
    return sorted((name for name in names if number_of(name) >= number_of(since)), key=number_of)


def unpack(kind: str, version: str, directory: Path) -> Path:
    """Extract a recording into a directory, and return that directory."""
    with tarfile.open(RECORDINGS / f"{kind}-{version}.tar.xz") as archive:
        archive.extraction_filter = lambda member, _: member  # newer Pythons warn without a filter
        archive.extractall(directory)
    return directory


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
