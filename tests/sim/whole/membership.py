"""Changes of members: operators that send requests, and nodes that ask to join."""

from typing import TYPE_CHECKING

from ironkv.admin.client.connection import maps
from ironkv.node.join import parse_members
from ironkv.raft.configuration import Configuration
from ironkv.replication.peers.secret import join_proof
from tests.sim.checks import must
from tests.sim.whole.callers import FIRST_PORT, Caller, Request
from tests.support.virtual_cluster import Error

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster
    from tests.sim.whole.computer import Computer

REFUSALS = (
    "ERR", "NOTLEADER", "CLUSTERDOWN", "LOADING", "UNKNOWN", "TRYAGAIN", "MOVED", "BUSY", "LIMITED",
    "READONLY", "MISCONF",
)  # fmt: skip


class Operator(Caller):
    """An operator: sends membership requests to any node, including invalid ones."""

    timeout_ms = 1200.0

    def __init__(self, cluster: Cluster, number: int) -> None:
        super().__init__(cluster, f"operator {number}")
        self._seen = 0

    def go_on(self) -> None:
        cluster = self.cluster
        chance = self.cluster.chance
        if self.stopped:
            return
        cluster.world.after(chance.expovariate(1 / cluster.order_every), self.go_on)
        running = [each for each in cluster.computers.values() if each.process is not None]
        if self.waiting or not running:
            return
        self.hang_up()
        leaders = cluster.leaders()
        self.order(chance.choice(leaders if leaders and chance.random() < 0.5 else running), self._words())

    def order(self, computer: Computer, words: list[bytes]) -> Request:
        self.connect(computer)
        request = Request([[b"RAFT", *words]], None)
        self._seen = len(self.cluster.checks.configurations) - 1
        self.send([request])
        return request

    def _words(self) -> list[bytes]:
        cluster = self.cluster
        chance = self.cluster.chance
        now = cluster.checks.configurations[-1][1]
        if cluster.has_full_disks and len(now.voters) > 1 and chance.random() < 0.8:
            return [b"REMOVE", chance.choice(sorted(now.voters)).encode()]
        what = chance.choice(("ADD", "ADD", "PROMOTE", "REMOVE", "REMOVE", "TRANSFER"))
        if what == "REMOVE" and len(now.voters) <= 3 and chance.random() < 0.8:
            what = "ADD"  # three voters tolerate the loss of one: have fewer only rarely
        fitting = {
            "ADD": [name for name in cluster.names if name not in now.everybody],
            "PROMOTE": sorted(now.learners),
            "REMOVE": [name for name in sorted(now.everybody) if cluster.computers[name].dead],
            "TRANSFER": sorted(now.voters),
        }[what]
        name = chance.choice(fitting if fitting and chance.random() < 0.8 else cluster.names)
        if what == "ADD" and cluster.computers[name].process is None and chance.random() < 0.8:
            cluster.computers[name].dead = False
            cluster.start_later(cluster.computers[name], 20)  # the node asks to join by itself
        if what == "ADD":
            return added(cluster, name) + [b"STANDBY"] * (chance.random() < 0.25)
        return (
            [what.encode()]
            if what == "TRANSFER" and chance.random() < 0.3
            else [what.encode(), name.encode()]
        )

    def take(self, request: Request) -> None:
        """Check that OK is true, or was true at some time since the request."""
        reply, (_, what, *names) = request.replies[0], request.commands[0]
        self.cluster.tell(f"{self.name} ← {reply!r}")
        if isinstance(reply, Error):
            must(
                str(reply).startswith(REFUSALS) and "internal" not in str(reply),
                f"{self.name} is told {reply}",
            )
            return
        must(reply == b"OK", f"{self.name} is told {reply!r}")
        self.cluster.orders_done += 1
        since = [each for _, each in self.cluster.checks.configurations[self._seen :]]
        ever = [each for _, each in self.cluster.checks.configurations]
        name = names[0].decode() if names else ""
        if what == b"REMOVE":
            must(any(name not in each.everybody for each in since), f"{name} was not removed")
        elif what == b"PROMOTE":
            must(any(name in each.voters for each in ever), f"{name} has no vote")
        elif what == b"ADD":
            must(any(name in each.everybody for each in ever), f"{name} is no member")


class Joiner(Caller):
    """A node that joins with an empty directory. It does what `node.join.join` does over a socket."""

    timeout_ms = 1000.0

    def __init__(self, computer: Computer) -> None:
        super().__init__(computer.cluster, f"{computer.name} that joins")
        self._newcomer = computer
        self._asking = 0

    def begin(self) -> None:
        """Ask random nodes until one has added the new node."""
        self._asking += 1
        self._ask(self._asking)

    def _ask(self, asking: int) -> None:
        newcomer = self._newcomer
        chance = self.cluster.chance
        if asking != self._asking or newcomer.process is not None or newcomer.dead or not newcomer.joins:
            return
        self.cluster.world.after(self.timeout_ms + 100, lambda: self._ask(asking))
        running = [each for each in self.cluster.computers.values() if each.process is not None]
        self.hang_up()
        if running:
            self.connect(chance.choice(running))
            words = [b"CHALLENGE"] if self.cluster.secret else added(self.cluster, newcomer.name)
            self.send([Request([[b"RAFT", *words]], None)])

    def _prove(self, challenge: bytes, connection: object) -> None:
        """Answer a challenge, unless the next attempt has already replaced the connection that got it."""
        if self.computer is not None and self._transport is connection:
            _, name, *address = added(self.cluster, self._newcomer.name)
            listed = dict(self.cluster.checks.configurations[-1][1].addresses).get(self._newcomer.name)
            if listed is not None and self.cluster.chance.random() < 0.9:  # any other address is refused
                address = [str(each).encode() for each in listed]
            words = [b"c", name, *address, b"LEARNER"]
            proof = join_proof([self.cluster.secret], challenge, words)
            self.send([Request([[b"RAFT", b"JOIN", *words, proof]], None)])

    def _ask_who(self) -> None:
        if self.computer is not None:
            self.send([Request([[b"RAFT", b"MEMBERS"]], None)])

    def take(self, request: Request) -> None:
        reply = request.replies[0]
        newcomer = self._newcomer
        if isinstance(reply, Error):
            must(str(reply).startswith(REFUSALS), f"{self.name} is told {reply}")
            asking = self._asking
            self.hang_up()
            self.cluster.world.after(self.cluster.chance.uniform(20, 300), lambda: self._ask(asking))
        elif request.commands[0][1] == b"CHALLENGE":
            connection = self._transport
            self.cluster.world.after(0.1, lambda: self._prove(reply, connection))
        elif request.commands[0][1] == b"ADD":
            self.cluster.world.after(0.1, self._ask_who)
        else:
            self._asking += 1
            self.hang_up()
            newcomer.told = parse_members(maps(reply))
            newcomer.dead = False
            self.cluster.start_later(newcomer, 5)


def added(cluster: Cluster, name: str) -> list[bytes]:
    """Return the request that adds a node.

    Its address is sometimes another one, because only names matter here.
    """
    place = cluster.names.index(name) + 100 * (cluster.chance.random() < 0.1)
    cluster_port = cluster.first_cluster_port + place
    return [b"ADD", name.encode(), b"10.0.0.1", b"%d" % (FIRST_PORT + place), b"%d" % cluster_port]


def step(before: Configuration, after: Configuration) -> bool:
    """Return whether one committed configuration may follow another (§6)."""
    if not after.standbys <= after.learners:
        return False
    if before.joint:
        return not after.joint and after.voters == before.voters
    return after.outgoing == (before.voters if after.voters != before.voters else frozenset())
