"""Planted bugs that the tests of this folder must catch (`tools/mutate`)."""

from tests.mutation.plant import WHOLE, Plant

PLANTS = (
    Plant(
        "U5: a reader ends the run of another user",
        "features/sessions/sessions.py",
        "user_lane = (ticket.session, user, ticket.lane)",
        "user_lane = next((each for each in self._running() if each[2] == ticket.lane), None)",
        ("tests/features/acl/test_hostile_user.py",),
    ),
    Plant(
        "a change of one user gets into the log before the users of the ACL file",
        "features/acl/first_users.py",
        "            self.server.clients.close_gate(self._gate)\n",
        "            pass\n",
        ("tests/features/acl/test_first_users.py", WHOLE),
    ),
    Plant(
        "V3: a login with a revoked password outlives the catch-up of its node",
        "features/acl/stale_logins.py",
        "is_stale |= is_restricted_now or not _accepts(after, login.password_hash)",
        "is_stale |= is_restricted_now",
        ("tests/features/acl/test_stale_logins.py",),
    ),
    Plant(
        "V3: a follower forwards the requests of a provisional login",
        "features/forwarding/forwarder.py",
        "return provisional_login(client, self._freshness_checks) is not None",
        "return False",
        ("tests/features/acl/test_stale_logins.py",),
    ),
    Plant(
        "V3: the leader believes the logins of a node that lacks a revocation",
        "features/acl/stale_logins.py",
        "return self._barriers.has_applied(peer, self._valid_from.get(name, 0))",
        "return True",
        ("tests/features/acl/test_stale_logins.py",),
    ),
    Plant(
        "V3: a forwarded client gets the rights of a new user with its name",
        "features/acl/authorization.py",
        "elif client.origin_node and user is not None and _lacks_user(client):",
        "elif False:",
        ("tests/features/acl/test_stale_logins.py",),
    ),
    Plant(
        "V3: a deleted user writes at a new leader",
        "features/pause.py",
        "if group.leading and group.driver.applied_term != group.driver.core.term:",
        "if False:",
        ("tests/features/acl/test_stale_logins.py",),
    ),
    Plant(
        "strangers: IRONKV_PASSWORD leaves a node open",
        "features/acl/protected_mode.py",
        "protected_mode or self.settings.has_password_variable",
        "protected_mode",
        ("tests/features/acl/test_authorization.py",),
    ),
)
