"""Planted bugs that the tests of edited users must catch (`tools/mutate`)."""

from tests.mutation.plant import WHOLE, Plant

TESTS = ("tests/features/acl/test_edited_users.py",)
REVOKED = ("tests/features/acl/test_revoked_users.py",)
PLANTS = (
    Plant(
        "edited users: forgotten settings open the cluster",
        "state/commands/acl/user_edits.py",
        "        default = old_default\n",
        "        pass\n",
        TESTS,
    ),
    Plant(
        "edited users: a restore that was adopted at level 6 undoes later commands",
        "features/acl/edited_users.py",
        "if is_unrecorded and",
        "if False and",
        TESTS,
    ),
    Plant(
        "edited users: one node's settings are adopted",
        "features/acl/edited_users.py",
        "len(equal) < majority(len(voters))",
        "len(equal) < 1",
        (*TESTS, WHOLE),
    ),
    Plant(
        "edited users: a vote outlives its process",
        "features/settings/ballot.py",
        "        self.votes.pop(peer, None)\n",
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
        "if _loses_login(client, before, after):",
        "if False:",
        TESTS,
    ),
    Plant(
        "edited users: a login with the removed password stays at another shard",
        "features/acl/stale_logins.py",
        "if sharding is None or sharding.is_first:",
        "if True:",
        ("tests/modules/shards/node/test_edited_users.py",),
    ),
    Plant(
        "edited users: the new password is wrong until the votes are in",
        "features/acl/stale_denials.py",
        "if self._expects_edit() and self._group.leader() is not None:",
        "if False:",
        TESTS,
    ),
    Plant(
        "edited users: stale settings of a majority undo an edit",
        "features/acl/edited_users.py",
        "if not all(map(self._is_left_behind, equal)):",
        "if True:",
        (*REVOKED, WHOLE),
    ),
    Plant(
        "edited users: new nodes without users delete them",
        "state/commands/acl/user_edits.py",
        "is_former = not wanted.users or ",
        "is_former = ",
        REVOKED,
    ),
    Plant(
        "edited users: a late start with a replaced edit takes the next one back",
        "state/commands/acl/user_edits.py",
        "_users_digest(adopted.users) not in had",
        "(not had or _users_digest(wanted.users) in had)",
        REVOKED,
    ),
    Plant(
        "edited users: a returning line undoes commands",
        "state/commands/acl/user_edits.py",
        " and _shares_login(line, after[name]):",
        " and False:",
        REVOKED,
    ),
    Plant(
        "edited users: a returning requirepass undoes commands",
        "state/commands/acl/user_edits.py",
        "wanted.requirepass or adopted.requirepass or ()",
        "wanted.requirepass",
        REVOKED,
    ),
    Plant(
        "edited users: a removed password works until the votes are in",
        "features/acl/authorization.py",
        "return expected is None or admits(",
        "return True or admits(",
        REVOKED,
    ),
    Plant(
        "edited users: the saved file is an edit at the next start",
        "features/acl/first_users.py",
        "        self._edits.note_saved(users)\n",
        "",
        TESTS,
    ),
)
