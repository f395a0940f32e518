"""First users: when a cluster has no users yet, its leader replicates the users from its own settings.

"The file" here means either an ACL file or the `user` lines in the settings. Until the leader's log entry is
applied, each node checks its clients against its own file (`Accounts.defined`), so the file's restrictions
hold from the first request on. Afterwards only the replicated users count, and an edit of the file needs a
majority of the voters (`edited_users`).

The table of users never becomes empty again, because ACL DELUSER leaves the default user in it. So no later
leader replicates its file, and a deleted user cannot come back that way. See design/requests.md.
"""

import logging
from typing import Any, Final

from ironkv.errors import CommandError
from ironkv.features.acl.edited_users import NAMES_SHOWN, EditedUsers
from ironkv.replication.writes.batch import ReplyReceiver
from ironkv.resp.quoting import decode_text
from ironkv.resp.replies import Reply
from ironkv.server.admission import Need
from ironkv.server.client import Client
from ironkv.server.feature import Feature, reports, serves
from ironkv.server.server import Fields, Server
from ironkv.server.states import Gate, Verdict
from ironkv.state.commands.acl.users import Accounts
from ironkv.state.commands.scripting.effects import FIRST_USERS
from ironkv.state.commands.table import WRITE, Args, Command
from ironkv.state.keyspace.observers import Observer
from ironkv.state.machine.items import Effects
from ironkv.state.tables.registry import Tables
from ironkv.state.tables.table import Table
from ironkv.state.tables.users import DEFAULT_NAME, DEFAULT_USER, User

log = logging.getLogger(__name__)

NO_FILE: Final = (
    "ERR This Redis instance is not configured to use an ACL file. You may want to specify users via the ACL "
    "SETUSER command and then issue a CONFIG REWRITE (assuming you have a Redis configuration file set) in "
    "order to store users in the Redis configuration."
)
NOT_LOADED: Final = (
    "ERR ACL LOAD is not supported, because the users belong to the whole cluster. Edit the ACL file of each "
    "node and restart the nodes, or use ACL SETUSER and ACL DELUSER"
)


class AwaitingUsers(Gate):
    """Makes the writes of all clients wait until this leader has replicated the users of its file.

    Otherwise an ACL SETUSER could reach the log first. The cluster would then already have users, so the
    users of the file would never be stored, and the default user would lose its restrictions.
    """

    def admit(self, client: Client, command: Command, args: Args) -> Verdict:
        # EXEC counts as a write. It may bring a forwarded transaction, whose commands this gate has not seen.
        if command.route is WRITE or command.name == "CONFIG|SET":
            return None
        return command


class FirstUsers(Feature, Observer):
    """Replicates the users in this node's settings, and reports later differences."""

    def __init__(self, server: Server, accounts: Accounts, edits: EditedUsers) -> None:
        super().__init__(server)
        self._of_file = dict(accounts.of_file)
        """Users that the file holds, as far as this node knows. ACL SAVE changes them."""
        self._accounts = accounts
        self._edits = edits
        self._gate = AwaitingUsers()
        self._entry = ReplyReceiver()
        self._differing: list[str] = []
        """Names of the users in which the file and the cluster differ."""
        self._is_comparison_due = False
        self.keyspace.observers.add(self, tables=[Tables.users])
        self.group.events.serving_changed.subscribe(self._compare)
        if self._of_file:
            self.group.events.role_changed.subscribe(self._follow)
            self.group.cron.every(0.0, self._poll)

    # -- logging the users

    def _decides(self) -> bool:
        """Return whether this node may change users: it must lead the cluster, or the first shard."""
        sharding = self.keyspace.slot_ownership
        return self.group.leading and (sharding is None or sharding.is_first)

    def _is_due(self) -> bool:
        """Return whether this node has to log its users."""
        return self._decides() and bool(self._accounts.of_file) and not self.keyspace.tables.users

    def _follow(self) -> None:
        if self._is_due():
            self.server.clients.close_gate(self._gate)
        else:
            self.server.clients.open_gate(self._gate)

    def _poll(self) -> None:
        self._follow()
        if self._is_comparison_due:
            self._compare()
        if self._is_due() and not self._entry.pending:
            users = [user.plain() for user in self._accounts.of_file.values()]
            self.server.admission.submit(self._entry, Effects([[FIRST_USERS, users]]), need=Need.NOTHING)

    # -- a file that differs

    def table_changed(self, table: Table[Any]) -> None:
        self._follow()
        if self._accounts.of_file:  # the comparison reads all users, and one entry may change thousands
            self._is_comparison_due = True
        else:
            self._compare()

    def _compare(self) -> None:
        if self.group.loading:
            return
        self._is_comparison_due = False
        differing = sorted(map(decode_text, self._outdated_users()))
        if differing and not self._differing:
            log.info(
                "these users in the settings differ from those of the cluster, and the cluster's definitions "
                "are used: %s. An edit of the settings takes effect once most nodes have started with it",
                ", ".join(differing[:NAMES_SHOWN]),
            )
        self._differing = differing

    def _outdated_users(self) -> set[bytes]:
        """Return the names of the users that differ between this node's settings and the cluster."""
        names = set()
        if self._of_file and self.keyspace.tables.users:
            logged = {DEFAULT_NAME: DEFAULT_USER, **self.keyspace.tables.users}
            names = {
                name for name in {*logged, *self._of_file} if logged.get(name) != self._of_file.get(name)
            }
        if self.settings.server.requirepass and not self._accounts.setting_counts:
            names.add(DEFAULT_NAME)
        return names

    @reports("health")
    def _health(self) -> Fields:
        if self._is_comparison_due:
            self._compare()
        if self._differing:
            yield "users_differing_from_file", " ".join(self._differing[:NAMES_SHOWN])
        if self._accounts.of_file and not self.keyspace.tables.users:
            yield "users_only_in_file", 1

    def note_saved(self, users: dict[bytes, User]) -> None:
        """Take the users that ACL SAVE has written as those of the file."""
        self._of_file = users
        self._edits.note_saved(users)
        self._compare()

    @serves("ACL|LOAD")
    def acl_load(self, client: Client, args: Args) -> Reply:
        """Reject the command: the old file of one node would undo the changes of the whole cluster."""
        raise CommandError(NOT_LOADED if self.settings.server.aclfile else NO_FILE)
