"""Former user: logs in with a revoked password at a node that has not applied the revocation yet.

The login must never write a key, or change a user.
"""

from typing import TYPE_CHECKING, Final

from ironkv.state.commands.acl.rules import hashed
from tests.sim.checks import must
from tests.sim.whole.bystanders import Actor

if TYPE_CHECKING:
    from tests.sim.whole.callers import Wire
    from tests.sim.whole.cluster import Cluster
    from tests.sim.whole.computer import Computer

NAME: Final = "former"
POLL_MS: Final = 5
"""Mean time between two looks for a node that lags. Even a healthy follower does so for a few ms."""
PATIENCE_MS: Final = 2_000
"""Time for which a forged request may wait for a leader, before the user tries another node."""


class PasswordChanger(Actor):
    """Administrator who replaces the password of the user all the time, and never uses one twice."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster, "password changer", cluster.knobs.chance("password changer"))
        self._pause_ms = self._chance.choice((100, 400))
        self.passwords: dict[bytes, str] = {}
        """Hash -> password."""

    def go_on(self) -> None:
        cluster = self.cluster
        self.hang_up()
        if cluster.world.now > cluster.calm_from:
            return
        cluster.world.after(self._chance.expovariate(1 / self._pause_ms), self.go_on)
        password = f"password{len(self.passwords)}"
        self.passwords[hashed(password.encode())] = password
        self.connect(self._chance.choice(cluster.leaders() or [*cluster.computers.values()]))
        self.play(f"ACL SETUSER {NAME} reset on >{password} +acl +set ~forged")


class FormerUser(Actor):
    """Client that knows all passwords, and uses only revoked ones."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster, "former user", cluster.knobs.chance("former user"))
        self._changer = PasswordChanger(cluster)
        self._connected_at = 0.0
        self._has_forged = False

    def start(self) -> None:
        self._changer.go_on()
        self.go_on()

    def go_on(self) -> None:
        cluster = self.cluster
        now = cluster.world.now
        if now > cluster.calm_from + PATIENCE_MS:
            self.hang_up()
            return
        cluster.world.after(self._chance.expovariate(1 / POLL_MS), self.go_on)
        is_refused = self._heard.startswith(b"-")
        if self.computer is None or is_refused or now > self._connected_at + PATIENCE_MS:
            self.hang_up()
            self._log_in()
        elif self._heard.endswith(b"\r\n%b\r\n" % NAME.encode()):
            self._has_forged = True
            self.play(self._chance.choice(("ACL SETUSER forged", "SET forged 1")))

    def _log_in(self) -> None:
        """Log in at a node whose password another node has already replaced, if there is one."""
        serving = [
            each for each in self.cluster.computers.values() if each.process and not each.process.loading
        ]
        if not serving:
            return
        newest = max(serving, key=lambda each: each.process.state_machine.applied)
        current = self._password_at(newest)
        behind = [each for each in serving if self._password_at(each) not in (None, current)]
        if current is None or not behind:
            return
        computer = self._chance.choice(behind)
        if computer.leads and computer.core.term >= newest.core.term:  # it is slow to apply its own change
            return
        self._connected_at = self.cluster.world.now
        self._has_forged = False
        self.connect(computer)
        self.play(f"AUTH {NAME} {self._password_at(computer)}; ACL WHOAMI")

    def _password_at(self, computer: Computer) -> str | None:
        assert computer.process is not None
        user = computer.process.features.authorizer.accounts.user(NAME.encode())
        if user is None:
            return None
        (digest,) = user.passwords
        return self._changer.passwords[digest]

    def told(self, transport: Wire, data: bytes) -> None:
        super().told(transport, data)
        if transport is self._transport and self._has_forged:
            must(b"+OK" not in data, "a revoked password has written")
