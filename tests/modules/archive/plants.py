"""Planted bugs that the tests of this folder must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

RESTORES = ("tests/modules/archive/test_histories.py",)
LINEAGES = ("tests/modules/archive/test_restored_clusters.py",)
COPIES = ("tests/modules/archive/test_copies.py",)
MIXTURES = ("tests/modules/archive/test_mixtures.py",)
UPLOADS = ("tests/modules/archive/test_absent_nodes.py",)

PLANTS = (
    Plant(
        "archive: the entries of overlapping segments are kept in memory",
        "modules/archive/store/mixtures.py",
        "entry.index: hash(entry)",
        "entry.index: entry",
        MIXTURES,
    ),
    Plant(
        "archive: the data of overlapping segments is not compared",
        "modules/archive/store/mixtures.py",
        "entry.index: hash(entry)",
        "entry.index: entry.term",
        MIXTURES,
    ),
    Plant(
        "archive: a jump of the clock expires a directory",
        "modules/archive/store/maintenance.py",
        "min(end_ms - time_ms, PAUSE_MAX_MS)",
        "end_ms - time_ms",
        ("tests/modules/archive/test_expiry.py",),
    ),
    Plant(
        "archive: expiry does not ask the store's clock",
        "modules/archive/store/maintenance.py",
        "if archive.bucket.is_directory or not old:",
        "if True:",
        ("tests/modules/archive/test_expiry.py",),
    ),
    Plant(
        "the journal is trimmed beyond the saved mark of an archive",
        "modules/archive/node/marks.py",
        "[*self.marks.values(), *self._on_disk.values()]",
        "self.marks.values()",
        ("tests/modules/archive/test_marks.py",),
    ),
    Plant(
        "a restore stops at the journal's commit hint",
        "modules/archive/cli/restore_steps.py",
        "node.entries(manifest.index + 1, limit.entry)",
        "node.entries(manifest.index + 1, min(limit.entry, node.committed))",
        ("tests/modules/archive/test_journals.py",),
    ),
    Plant(
        "a backup deletes other files in its folder",
        "modules/archive/cli/backup.py",
        "if file.name not in names or not is_file(file):",
        "if False:",
        ("tests/modules/archive/test_replacing.py",),
    ),
    Plant(
        "a failed restore removes the data of another run",
        "cli/offline/create.py",
        "_must_lack_parts(path)\n            begun",
        "begun",
        ("tests/modules/archive/test_replacing.py",),
    ),
    Plant(
        "V4: a restore orders the logs of a shard by the time of their last writes",
        "modules/archive/store/shard_histories.py",
        "key=lambda each: (each.place, each.seen_ms))",
        "key=lambda each: each.folder.catalog.ranges[0].begin.time_ms)",
        RESTORES,
    ),
    Plant(
        "V4: --at takes a history from the time of its last write on",
        "modules/archive/store/shard_histories.py",
        "        return at_ms < later.seen_ms\n",
        "        return at_ms < later.folder.catalog.ranges[0].begin.time_ms\n",
        RESTORES,
    ),
    Plant(
        "V9: further shards are uploaded only once the first shard is",
        "modules/archive/store/shards.py",
        "return source.is_shard or not source.cluster_id",
        "return source.is_shard and self._first.position is not None",
        UPLOADS,
    ),
    Plant(
        "archive: a restore takes the newest of two histories that went on side by side",
        "modules/archive/store/histories.py",
        "if each.ran_beside(last)]",
        "if False]",
        LINEAGES,
    ),
    Plant(
        "archive: a missing proof of a common history counts as a proof",
        "modules/archive/store/uploader.py",
        "return True if is_proven else None",
        "return True",
        COPIES,
    ),
    Plant(
        "archive: an earlier end than the evidence counts as proven",
        "storage/archive_evidence.py",
        "end in (self.reached, self.offered)",
        "(end == self.offered or end <= (self.reached or ()))",
        COPIES,
    ),
    Plant(
        "archive: any entries may follow the snapshot of a range",
        "modules/archive/store/objects.py",
        "frame.after_ms in (0, *times)",
        "True",
        COPIES,
    ),
    Plant(
        "archive: a refusal leaves no trace in the store",
        "modules/archive/store/uploader.py",
        "self.archive.put_refusal(end)",
        "pass",
        COPIES,
    ),
    Plant(
        "archive: retention goes on after a refusal",
        "modules/archive/store/maintenance.py",
        " or catalog.refusals:",
        ":",
        COPIES,
    ),
    Plant(
        "archive: maintenance changes a folder beyond the proof",
        "modules/archive/store/maintenance.py",
        "if not self._wait_for_proof(archive, catalog.end.entry):",
        "if False:",
        COPIES,
    ),
    Plant(
        "archive: a refusal ends when the journal is trimmed",
        "modules/archive/store/uploader.py",
        "Evidence(self.archive.branch, lacks=end)",
        "Evidence(self.archive.branch)",
        COPIES,
    ),
    Plant(
        "archive: an uploader trusts its position after a pause",
        "modules/archive/store/uploader.py",
        "elif reading.entries and not self._is_still_end(position):",
        "elif False:",
        COPIES,
    ),
    Plant(
        "archive: retention deletes a side of a mixture",
        "modules/archive/store/maintenance.py",
        "if is_mixed:",
        "if False:",
        COPIES,
    ),
    Plant(
        "archive: a new cluster ignores the claim of a rival",
        "modules/archive/store/objects.py",
        "if not name.startswith(ours)]",
        "if False]",
        COPIES,
    ),
    Plant(
        "archive: a new uploader does not notice an emptied bucket",
        "modules/archive/store/uploader.py",
        "uploaded = max(uploaded, self._uploaded)",
        "uploaded = self._uploaded",
        LINEAGES,
    ),
    Plant(
        "V9: the uploader waits for a frozen node",
        "modules/archive/store/source.py",
        "return greeted.node == self.nodes[0]",
        "return True",
        UPLOADS,
    ),
    Plant(
        "a restore brings a skipped item back",
        "modules/archive/store/objects.py",
        "yield after_skips(entry, catalog.skips)",
        "yield entry",
        ("tests/modules/archive/test_skips.py",),
    ),
)
