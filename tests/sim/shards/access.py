"""Access: deleted users that try to come back through stale nodes, and users and libraries of drawn sizes."""

from itertools import count, product
from typing import TYPE_CHECKING, Final

from ironkv.message_pack import unpack
from ironkv.modules.shards.machine.effects import SharedUpdate
from ironkv.modules.shards.node import distribution
from ironkv.modules.shards.node.messages import Body
from ironkv.state.commands.acl.rules import hashed
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.tables import size_limits
from tests.sim.checks import must
from tests.sim.shards.machine import Machine, Task

if TYPE_CHECKING:
    from tests.sim.shards.cluster import Cluster, Shard

PASSWORD: Final = b"secret"
LIBRARY: Final = b"#!lua name=%b\nredis.register_function('%b', function() return 1 end) --%b"


class Access:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._chance = cluster.chance
        self._numbers = count()

    def revoke_user(self) -> Task[None]:
        """Delete an administrator who is logged in at some node, and keeps creating itself there."""
        cluster = self._cluster
        chance = self._chance
        name = b"admin%d" % next(self._numbers)
        first = cluster.shards[0]
        yield from cluster.operator.order(first, "ACL", "SETUSER", name, "on", b">" + PASSWORD, "+@all")
        yield chance.choice((5.0, 60.0))
        machine = chance.choice([*cluster.by_port.values()])
        if (line := machine.line()) is None:
            return
        if (yield line.ask([b"AUTH", name, PASSWORD])) != [b"OK"]:
            line.close()
            return
        cuts = self._stale_cuts(machine)
        cluster.cuts += cuts
        cluster.operator.beside(self._delete(name))
        for _ in range(3):
            yield chance.choice((0.0, 1.0, 1.0, 30.0)) * cluster.delay()
            replies = yield line.ask([b"ACL", b"SETUSER", name, b"on", b">forged", b"+@all"])
            cluster.counts["revoked users refused"] += any(
                text in str(replies) for text in ("current users", "NOPERM", "was removed")
            )
        line.close()
        for pair in cuts:
            cluster.cuts.remove(pair)

    def _delete(self, name: bytes) -> Task[None]:
        """Delete a user until the first shard has applied that.

        The reply may always be UNKNOWN: a drawn `ANSWER_MS` can be shorter than the wait for the followers.
        """
        first = self._cluster.shards[0]
        while True:
            yield from self._cluster.operator.order(first, "ACL", "DELUSER", name)
            process = first.leader().process
            if process is not None and process.leading and name not in process.keyspace.tables.users:
                return
            yield 15.0

    def _stale_cuts(self, machine: Machine) -> list[tuple[Machine, Machine]]:
        """Return the cuts that keep new users from a machine, while its requests reach the first shard."""
        first = self._cluster.shards[0]
        peers = [each for each in machine.shard.machines if each is not machine]
        choices = [[], [*product(peers, [machine])]]
        if machine.shard is not first:
            choices.append([*product(first.machines, peers or [machine])])
        return self._chance.choice(choices)

    def grow(self, shard: Shard) -> Task[None]:
        """Load libraries and create users, of sizes around the drawn limits."""
        chance = self._chance
        for _ in range(chance.randrange(1, 5)):
            name = b"big%d" % chance.randrange(4)
            padding = b"x" * chance.choice((0, 300, 900, 3_000))
            changes: list[tuple[bytes | str, ...]] = [
                ("FUNCTION", "LOAD", "REPLACE", LIBRARY % (name, name, padding)),
                ("FUNCTION", "LOAD", "REPLACE", LIBRARY % (name, name, padding)),
                ("FUNCTION", "DELETE", name),
                ("ACL", "SETUSER", name, "resetkeys", b"~k" + padding),
            ]
            reply = yield from self._cluster.operator.order(shard, *chance.choice(changes))
            self._cluster.counts["changes above a limit"] += "above the limit" in str(reply)

    # -- invariants

    def check_state(self, machine: Machine, keyspace: Keyspace) -> None:
        """Check the users and libraries after an entry."""
        for name, user in keyspace.tables.users.items():
            # An existing administrator only adds a password. So one without the first password was deleted.
            is_forged = name.startswith(b"admin") and hashed(PASSWORD) not in user.passwords
            must(not is_forged, f"the deleted user {name!r} has created itself again on {machine.name}")
        if machine.shard is self._cluster.shards[0]:
            users = sum(user.size for user in keyspace.tables.users.values())
            libraries = sum(library.size for library in keyspace.tables.libraries)
            must(users <= size_limits.USERS_BYTES, f"the users take {users} bytes")
            must(libraries <= size_limits.LIBRARIES_BYTES, f"the libraries take {libraries} bytes")

    def check_message(self, body: Body) -> None:
        """Check that a `SharedUpdate` has the users or one piece of the libraries."""
        if isinstance(body, SharedUpdate):
            users, listed, _ = unpack(body.image)
            texts = [each[1] for each in listed if not isinstance(each, bytes)]
            must(users is None or not texts, "a change of users waits for libraries")
            must(
                sum(map(len, texts[:-1])) < distribution.PIECE_BYTES, "a piece of the libraries is too large"
            )
