"""Planted bugs that the tests of edited users must catch (`tools/mutate`)."""

from tests.mutation.plant import WHOLE, Plant

TESTS = ("tests/features/acl/test_edited_users.py",)
PLANTS = (
    Plant(
        "edited users: forgotten settings open the cluster",
        "state/commands/acl/user_edits.py",
        "        default = old_default\n",
        "        pass\n",
        TESTS,
    ),
    Plant(
        "edited users: the only remaining node undoes an edit",
        "features/acl/edited_users.py",
        "if is_alone and is_outvoted(current, before, wanted):",
        "if False:",
        TESTS,
    ),
    Plant(
        "edited users: a restore at a held level undoes later commands",
        "state/commands/acl/user_edits.py",
        " and wanted.restore_id == restore_id_for(users, random)",
        "",
        TESTS,
    ),
    Plant(
        "edited users: one node's settings are adopted",
        "features/acl/edited_users.py",
        "len(nodes & voters) >= majority(len(voters))",
        "len(nodes & voters) >= 1",
        (*TESTS, WHOLE),
    ),
    Plant(
        "edited users: a vote outlives its process",
        "features/acl/edited_users.py",
        "        self._votes.pop(peer, None)\n",
        "",
        TESTS,
    ),
    Plant(
        "edited users: an upgrade takes stale settings for an edit",
        "state/commands/scripting/effects.py",
        "        db.keyspace.tables.settings_users = UNKNOWN_USERS\n",
        "        pass\n",
        TESTS,
    ),
    Plant(
        "edited users: the passwords of a backup work until there is a leader",
        "state/commands/acl/users.py",
        "return self._restored or self._keyspace.tables.users",
        "return self._keyspace.tables.users",
        TESTS,
    ),
    Plant(
        "edited users: saved files undo a later command",
        "features/acl/edited_users.py",
        " if is_saved else before",
        " if False else before",
        TESTS,
    ),
    Plant(
        "edited users: a login with the removed password stays",
        "features/acl/stale_logins.py",
        "if _accepts(before, password_hash) and not",
        "if False and not",
        TESTS,
    ),
    Plant(
        "edited users: the new password is wrong until the votes are in",
        "features/acl/stale_denials.py",
        "if self.expects_edit.current():",
        "if False:",
        TESTS,
    ),
    Plant(
        "edited users: a change of members undoes an edit",
        "features/acl/edited_users.py",
        "if self._was_adopted and",
        "if False and",
        TESTS,
    ),
    Plant(
        "edited users: new nodes without users delete them",
        "features/acl/edited_users.py",
        "return self.group.persistence.began_empty and",
        "return False and",
        TESTS,
    ),
    Plant(
        "edited users: the saved file is an edit at the next start",
        "features/acl/first_users.py",
        "        self._edits.note_saved(users)\n",
        "",
        TESTS,
    ),
)
