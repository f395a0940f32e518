"""Former user: logs in with a revoked password at a node that has not applied the revocation yet.

If that node has noticed a gap (`replication.leader_contact`), the login must never change a user.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from ironkv.features.acl.stale_logins import LateLogin
from ironkv.state.commands.acl.rules import hashed
from tests.sim.checks import must
from tests.sim.whole.bystanders import Actor

if TYPE_CHECKING:
    from tests.sim.whole.callers import Wire
    from tests.sim.whole.cluster import Cluster
    from tests.sim.whole.computer import Computer

NAME: Final = "former"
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
        self.play(f"ACL SETUSER {NAME} reset on >{password} +acl")


class FormerUser(Actor):
    """Client that knows all passwords, and uses only revoked ones."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster, "former user", cluster.knobs.chance("former user"))
        self._changer = PasswordChanger(cluster)
        self._gap = 0
        """Last gap of the node before the login. A round for that gap may be older than the revocation."""
        self._forged_at: float | None = None

    def start(self) -> None:
        self._changer.go_on()
        self.go_on()

    def go_on(self) -> None:
        cluster = self.cluster
        now = cluster.world.now
        if now > cluster.calm_from + PATIENCE_MS:
            self.hang_up()
            return
        cluster.world.after(self._chance.expovariate(1 / 40), self.go_on)
        if self._forged_at is None and self._is_doubted():
            self._forged_at = now
            self.play("ACL SETUSER forged")
        elif self._forged_at is None or self.computer is None or now > self._forged_at + PATIENCE_MS:
            self.hang_up()
            self._forged_at = None
            self._log_in()

    def _is_doubted(self) -> bool:
        """Return whether the login has succeeded, in a gap that the node has noticed after the revocation."""
        if self._transport is None or not self._heard.endswith(b"\r\n%b\r\n" % NAME.encode()):
            return False
        login = self._transport.protocol.state(LateLogin)
        return login is not None and login.gap > self._gap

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
        self._gap = computer.process.server.leader_contact.last_gap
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
        if transport is self._transport and self._forged_at is not None:
            must(b"+OK" not in data, "a revoked password has changed a user")
