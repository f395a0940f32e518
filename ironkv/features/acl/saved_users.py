"""ACL SAVE: writes the cluster's users to the ACL file of every node.

Suppose that all files have a user, and that ACL DELUSER and ACL SAVE remove it from only the leader's file.
At the next restart, the other files would be a majority, and could bring the user back (`edited_users`). So
the command succeeds only if it has replaced the files of all members. Those of a majority are not enough,
because the remaining file is a majority after `ironkv recover`, or together with that of a replaced machine.
"""

import os
import secrets
import stat
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any, Final

from ironkv.errors import LOADING, CommandError
from ironkv.features.acl.acl_file import check_saveable
from ironkv.features.acl.first_users import NO_FILE, FirstUsers
from ironkv.replication.peers.channel import PeerMessage
from ironkv.resp.quoting import decode_text
from ironkv.resp.replies import OK, Reply
from ironkv.server.client import Client
from ironkv.server.extension_point import ExtensionPoint
from ironkv.server.feature import Feature, serves
from ironkv.server.server import Server
from ironkv.state.commands.acl.users import Accounts
from ironkv.state.commands.reply_future import ReplyFuture, both_of
from ironkv.state.commands.table import Args
from ironkv.state.tables.feature_level import CLUSTER_SETTINGS, INITIAL
from ironkv.state.tables.users import DEFAULT_NAME, DEFAULT_USER, User
from ironkv.storage.directory import replacing
from ironkv.system.file_status import exists

ANSWER_S: Final = 5.0
"""Seconds for which a node waits for the others to write their files."""
NOT_CURRENT: Final = "CLUSTERDOWN nothing was saved, because no leader confirms that these users are current"


class SaveUsers(PeerMessage, tag=125):
    """Request to write these users, each as `User.plain`, to the receiver's ACL file."""

    number: int
    users: list[Any]


class SavedUsers(PeerMessage, tag=126):
    """Answer to `SaveUsers`, with the reason if the file is unchanged."""

    number: int
    failure: bytes


@dataclass(slots=True)
class _Saving:
    """An ACL SAVE that waits for other nodes."""

    reply: ReplyFuture
    waiting: set[str]
    saved: set[str]
    failures: dict[str, str] = field(default_factory=dict)


class UserSaving(Feature):
    """Both sides of ACL SAVE: asks the other nodes to save the users, and saves them for other nodes."""

    def __init__(self, server: Server, accounts: Accounts, first_users: FirstUsers) -> None:
        super().__init__(server)
        self._accounts = accounts
        self._first_users = first_users
        self._savings: dict[int, _Saving] = {}
        # A late answer to an earlier process of this node must not pass for that to a new request.
        self._numbers = count(secrets.randbits(48))
        self.save_at_first_shard = ExtensionPoint[Callable[[Client], ReplyFuture | None]](
            "UserSaving.save_at_first_shard", lambda client: None
        )
        """Hook that passes ACL SAVE on to the first shard, whose files decide. None if this is no other."""
        self.group.channel.on(SaveUsers, self._on_request)
        self.group.channel.on(SavedUsers, self._on_answer)

    @serves("ACL|SAVE")
    def acl_save(self, client: Client, args: Args) -> Reply | ReplyFuture:
        """Write the users of the cluster to the ACL files of the nodes."""
        if not self.settings.server.aclfile:
            raise CommandError(NO_FILE)
        if self.group.loading:  # the users replayed so far may be out of date
            return LOADING
        # Nodes of the previous version would ignore the request.
        is_upgrading = INITIAL < self.keyspace.feature_level < CLUSTER_SETTINGS
        if is_upgrading or not self.settings.cluster.enabled:
            self._write(self._current_users())
            return OK
        if client.in_exec:
            raise CommandError(
                "ERR ACL SAVE writes the files of all nodes, so it cannot run in a transaction"
            )
        reply = ReplyFuture()
        reply.waits = False
        contained = partial(self.group.scheduler.contain, self._begin, reply)
        self.group.scheduler.call_soon(
            partial(self.group.confirm, contained, patience_ms=self.group.timeout_ms)
        )
        first = self.save_at_first_shard.current(client)
        return reply if first is None else both_of(reply, first)

    def _current_users(self) -> dict[bytes, User]:
        return {DEFAULT_NAME: DEFAULT_USER, **self._accounts.defined}

    def _write(self, users: dict[bytes, User]) -> None:
        """Replace this node's ACL file. Raises CommandError, and the file is then unchanged."""
        if not self.settings.server.aclfile:
            raise CommandError("ERR this node has no aclfile")
        check_saveable(self.settings, users)
        path = Path(self.settings.server.aclfile).resolve()  # replace the file, not a symbolic link to it
        try:
            with replacing(path) as out:
                if exists(path):
                    os.fchmod(out.fileno(), stat.S_IMODE(path.stat().st_mode))
                out.writelines(users[name].line() + b"\n" for name in sorted(users))
        except OSError as error:
            raise CommandError(f"ERR There was an error trying to save the ACLs: {error.strerror}") from None
        self._first_users.note_saved(users)

    # -- the node that has got the command

    def _begin(self, reply: ReplyFuture, is_current: bool) -> None:
        if not is_current:
            reply.resolve(CommandError(NOT_CURRENT))
            return
        users = self._current_users()
        try:
            self._write(users)
        except CommandError as error:
            reply.resolve(CommandError(str(error)))
            return
        number = next(self._numbers)
        peers = self.group.reachable()
        self._savings[number] = _Saving(reply, set(peers), {self.settings.node.id})
        self.group.scheduler.call_later(ANSWER_S if peers else 0, partial(self._end, number))
        request = SaveUsers(number, [user.plain() for user in users.values()])
        for peer in peers:
            self.group.channel.send(peer, request)

    def _on_answer(self, peer: str, answer: SavedUsers) -> None:
        saving = self._savings.get(answer.number)
        if saving is None:
            return
        saving.waiting.discard(peer)
        if answer.failure:
            saving.failures[peer] = decode_text(answer.failure)
        else:
            saving.saved.add(peer)
        if not saving.waiting:
            self._end(answer.number)

    def _end(self, number: int) -> None:
        saving = self._savings.pop(number, None)
        if saving is None:
            return
        members = self.group.driver.core.configuration.everybody
        failures = dict.fromkeys(members - saving.saved, "no answer") | saving.failures
        if not failures:
            saving.reply.resolve(OK)
            return
        reasons = "; ".join(f"{node}: {reason}" for node, reason in sorted(failures.items()))
        saving.reply.resolve(
            CommandError(
                f"ERR the users are saved only on {', '.join(sorted(saving.saved))}, and the other files may "
                f"undo changes of users at a restart. Correct this, and repeat the command ({reasons})"
            )
        )

    # -- the other nodes

    def _on_request(self, peer: str, request: SaveUsers) -> None:
        users = {user.name: user for user in map(User.from_plain, request.users)}
        failure = ""
        try:
            self._write(users)
        except CommandError as error:
            failure = str(error).removeprefix("ERR ")
        self.group.channel.send(peer, SavedUsers(request.number, failure.encode("utf-8", "surrogateescape")))
