"""Intruder: a user who may only read, knows the id of every session, and sends the commands of sessions.

It takes the slots of the proxy and of the followers, resumes their runs, and opens sessions of its own. The
other clients still demand their true replies, and `checks` demands that no receipt names this user.
"""

from typing import TYPE_CHECKING, Final

from tests.sim.whole.bystanders import Actor

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster

INTRUDER: Final = b"intruder"
_LOGIN: Final = (
    "ACL SETUSER intruder on nopass %R~k +get +multi +exec +acl|whoami; AUTH intruder x; ACL WHOAMI"
)
_RUNS: Final = ("GET k; MULTI; EXEC", "MULTI; GET k; EXEC", "GET k; SET k v; PUBLISH news 1", "GET k")


class Intruder(Actor):
    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster, "intruder", cluster.knobs.chance("intruder"))
        self.host = "127.0.1.9"  # protected mode refuses other hosts
        self._is_logged_in = False

    def go_on(self) -> None:
        cluster = self.cluster
        chance = self._chance
        if cluster.world.now > cluster.calm_from:
            self.hang_up()
            return
        cluster.world.after(chance.expovariate(1 / 40), self.go_on)
        self._is_logged_in |= self._heard.endswith(b"\r\n%b\r\n" % INTRUDER)
        process = None if self.computer is None else self.computer.process
        if process is None or process.loading or not self._is_logged_in or chance.random() < 0.1:
            self.hang_up()
            self.connect(chance.choice(cluster.leaders() or [*cluster.computers.values()]))
            self._is_logged_in = False
            self.play(_LOGIN)
            return
        session = chance.choice([*process.group.keyspace.tables.sessions.reply_limits] or [b"none"]).decode()
        slot = chance.randrange(3)
        number = int(cluster.world.now) + chance.choice((0, 1 << 40))
        head = f"IRONKV SESSION-RUN {session} {process.driver.core.term} {slot} {number} 3"
        resume = f"IRONKV SESSION-RESUME {session} {slot} {number}"
        self.play(chance.choice((f"{head}; {chance.choice(_RUNS)}",) * 4 + (resume, "IRONKV SESSION-OPEN")))
