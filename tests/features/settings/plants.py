"""Planted bugs that the tests of the cluster's settings must catch (`tools/mutate`)."""

from tests.mutation.plant import WHOLE, Plant

TESTS = ("tests/features/settings/test_cluster_settings.py",)
SAVING = ("tests/features/acl/test_saving_users.py",)
RULES = "features/settings/edit_rules.py"
PLANTS = (
    Plant(
        "settings: the files of a minority are adopted",
        RULES,
        "self.needed = majority(len(voters))",
        "self.needed = 1",
        (*TESTS, WHOLE),
    ),
    Plant(
        "settings: a restart with unchanged files undoes CONFIG SET",
        "state/tables/cluster_settings.py",
        "value, self.of_files(key))",
        "value, value)",
        (*TESTS, WHOLE),
    ),
    Plant(
        "settings: stale files of a majority undo an edit",
        RULES,
        "return not is_former or ",
        "return True or ",
        TESTS,
    ),
    Plant(
        "settings: files that are older than the last change undo it",
        RULES,
        " and not _is_outdated(settings, node, key)",
        "",
        TESTS,
    ),
    Plant(
        "settings: one node's first edit takes effect on that node",
        RULES,
        "shared.setdefault(key, DEFAULT)",
        "pass",
        TESTS,
    ),
    Plant(
        "settings: an upgrade gives all nodes the majority's value",
        "state/commands/scripting/effects.py",
        "        db.keyspace.tables.cluster_settings = UPGRADED\n",
        "        pass\n",
        TESTS,
    ),
    Plant(
        "settings: a restore keeps the protected mode of the backup",
        RULES,
        " and key not in OF_ACCESS",
        "",
        TESTS,
    ),
    Plant(
        "settings: a restore brings back a maxmemory that CONFIG SET has raised",
        RULES,
        "if key in OF_EVICTION and ",
        "if False and ",
        TESTS,
    ),
    Plant(
        "settings: the backup's password works until the votes are in",
        "features/settings/in_effect.py",
        'if self._lineage.restore_id not in ("", stored.restore_id):',
        "if False:",
        TESTS,
    ),
    Plant(
        "settings: CONFIG SET overtakes the adoption of an earlier edit",
        "features/management/config.py",
        "if self._replicates_settings and self._edits.must_wait(client):",
        "if False:",
        TESTS,
    ),
    Plant(
        "settings: a login with the replaced requirepass stays",
        "features/acl/authorization.py",
        "            self.stale_logins.close_edited_out()\n",
        "",
        TESTS,
    ),
    Plant(
        "settings: a rewritten file undoes a later CONFIG SET",
        "features/management/config.py",
        "        self._in_effect.note_rewritten(of_cluster)\n",
        "",
        TESTS,
    ),
    Plant(
        "ACL SAVE: only one node writes its file",
        "features/acl/saved_users.py",
        "if is_upgrading or not self.settings.cluster.enabled:",
        "if True:",
        SAVING,
    ),
    Plant(
        "ACL SAVE: the files of the nodes that answer are enough",
        "features/acl/saved_users.py",
        'dict.fromkeys(members - saving.saved, "no answer") | ',
        "",
        SAVING,
    ),
)
