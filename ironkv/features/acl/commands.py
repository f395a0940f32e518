"""ACL commands that show users and denied requests. `state.commands.acl.acl` has ACL SETUSER."""

from typing import Final

from ironkv.errors import CommandError
from ironkv.interruption import interruptible
from ironkv.resp.quoting import decode_text
from ironkv.resp.replies import OK, Members, Reply, Status
from ironkv.server.client import Client
from ironkv.server.feature import Feature, serves
from ironkv.server.server import Server
from ironkv.state.commands.acl.permissions import permissions_of
from ironkv.state.commands.acl.users import Accounts
from ironkv.state.commands.arguments import integer
from ironkv.state.commands.containers import wrong_subcommand
from ironkv.state.commands.table import Args, find
from ironkv.state.tables.users import Selector
from ironkv.system import clock

LOG_SHOWN: Final = 10


class AclCommands(Feature):
    """ACL commands of this node."""

    def __init__(self, server: Server, accounts: Accounts) -> None:
        super().__init__(server)
        self._accounts = accounts

    @serves("ACL|GETUSER")
    def acl_getuser(self, client: Client, args: Args) -> Reply:
        """ACL GETUSER username."""
        user = self._accounts.user(args[2])
        if user is None:
            return None
        return {
            b"flags": Members(Status(flag) for flag in user.flags()),
            b"passwords": list(user.passwords),
            **_described(user.root),
            b"selectors": [_described(selector) for selector in user.selectors],
        }

    @serves("ACL|LIST")
    def acl_list(self, client: Client, args: Args) -> Reply:
        return [user.line() for user in self._accounts.everyone()]

    @serves("ACL|USERS")
    def acl_users(self, client: Client, args: Args) -> Reply:
        return [user.name for user in self._accounts.everyone()]

    @serves("ACL|WHOAMI")
    def acl_whoami(self, client: Client, args: Args) -> Reply:
        return client.user

    @serves("ACL|DRYRUN")
    @interruptible
    def acl_dryrun(self, client: Client, args: Args) -> Reply:
        """ACL DRYRUN username command [arg [arg ...]]."""
        user = self._accounts.user(args[2])
        if user is None:
            raise CommandError(f"ERR User '{decode_text(args[2])}' not found")
        try:
            command = find(args[3:])
        except CommandError as error:
            if not str(error).startswith("ERR wrong number"):
                raise CommandError(f"ERR Command '{decode_text(args[3])}' not found") from None
            raise
        permissions = permissions_of(user)
        denial = permissions.denial(command, args[3:])
        if denial is None and command.uses_index:
            denial = permissions.index_denial(command, args[3:], self.keyspace.tables)
        return OK if denial is None else denial.describe().encode("utf-8", "surrogateescape")

    @serves("ACL|LOG")
    def acl_log(self, client: Client, args: Args) -> Reply:
        """ACL LOG [count | RESET]: show or clear the log of this node."""
        log = self._accounts.log
        if len(args) > 3:
            raise wrong_subcommand(args)
        if len(args) == 3 and args[2].upper() == b"RESET":
            log.clear()
            return OK
        count = max(0, integer(args[2])) if len(args) == 3 else LOG_SHOWN
        now_ms = int(clock.wall_ms())
        return [
            {
                b"count": entry.count,
                b"reason": entry.reason.value.encode(),
                b"context": entry.context,
                b"object": entry.object,
                b"username": entry.user,
                b"age-seconds": (now_ms - entry.created_ms) / 1000,
                b"client-info": entry.client,
                b"entry-id": entry.id,
                b"timestamp-created": entry.created_ms,
                b"timestamp-last-updated": entry.updated_ms,
            }
            for entry in log.entries[:count]
        ]


def _described(selector: Selector) -> dict[bytes, Reply]:
    keys = b" ".join(word for word in selector.words() if word[:1] in (b"~", b"%"))
    channels = b"&*" if selector.all_channels else b" ".join(b"&" + name for name in selector.channels)
    return {b"commands": b" ".join(selector.command_words()), b"keys": keys, b"channels": channels}
