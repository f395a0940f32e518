"""An operator who edits a user in the settings of one machine after the other, and misses some machines.

A node has the edit from its next start on. Each version of the settings gives the user another key pattern.
The cluster may adopt a version only if most voters have started with it, and must do so in the end.

Nobody takes an edit back, so the cluster must not return to a version that several voters have replaced.
Some runs end with `replace_by_stale_machines`, because the storm hardly ever makes stale settings a majority.
"""

from collections import Counter, defaultdict
from collections.abc import Callable
from random import Random
from typing import TYPE_CHECKING, Any, Final

from ironkv.raft.voters import majority
from ironkv.state.tables.users import User
from tests.sim.checks import must
from tests.sim.whole.checks import FIRST_USER
from tests.sim.whole.edited_settings import KEY, SettingEdits

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster
    from tests.sim.whole.computer import Computer

EDIT_EVERY_MS: Final = 1_500
REACHED: Final = 0.75
"""Chance that an edit reaches a machine."""
STEP_MS: Final = 100.0
PATIENCE_MS: Final = 30_000.0


def version_of(user: User) -> int:
    return int(user.root.keys[-1][1].removeprefix(b"version"))


class UserEdits:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._chance = cluster.knobs.chance("user edits")
        self._newest = 0
        self._on_disk = defaultdict[str, int](int)
        self._started_with = defaultdict[int, set[str]](set)
        self._first: int | None = None
        """Version of the first users, which the first leader logs by itself."""
        self._adopted: set[int] = set()
        self._outvoted: set[int] = set()
        self._latest = 0, 0
        """(Index, version) of the newest entry that any node has applied."""
        self._without_users: set[str] = set()
        self.settings = SettingEdits(cluster)

    def edit(self, sections: dict[str, dict[str, Any]], computer: Computer) -> None:
        """Put this machine's version of the user and of the edited setting into its settings."""
        sections["server"]["users"] = self.setting_for(computer)
        section, _, name = KEY.partition(".")
        sections.setdefault(section, {})[name] = self.settings.value_for(
            computer, self._on_disk[computer.name]
        )

    def setting_for(self, computer: Computer) -> str:
        if computer.name in self._without_users:
            return ""
        version = self._on_disk[computer.name]
        self._started_with[version].add(computer.name)
        return f"{FIRST_USER.decode()} on >secret %R~k %R~version{version} +get"

    def go_on(self) -> None:
        cluster = self._cluster
        if cluster.world.now > cluster.calm_from:
            return
        cluster.world.after(self._chance.expovariate(1 / EDIT_EVERY_MS), self.go_on)
        self._newest += 1
        for name in cluster.names:
            if self._chance.random() < REACHED:
                self._on_disk[name] = self._newest

    def check_adopted(self, user: User, index: int, voters: int) -> None:
        """Check the user as some node has it after the entry at `index`."""
        version = version_of(user)
        self._adopted.add(version)
        if self._first is None:
            self._first = version
        if index > self._latest[0]:
            must(version not in self._outvoted, f"stale settings have brought back the users {version}")
            # If only the first leader had an edit so far, an older version replaces it, but it is not stale.
            was_early = self._latest[1] == self._first and version < self._first
            # The leader may have counted one voter less.
            if self._latest[0] and self._latest[1] != version and not was_early and voters > 2:
                self._outvoted.add(self._latest[1])
            self._latest = index, version
        if version != self._first and not self._cluster.changing:
            needed = majority(len(self._cluster.founders))
            must(len(self._started_with[version]) >= needed, f"a minority's users are adopted: {version}")

    def check_at_last(self, leader: Computer) -> None:
        assert leader.core is not None
        assert leader.process is not None
        voters = leader.core.configuration.voters
        processes = [self._cluster.computers[name].process for name in voters]
        files = [each.features.authorizer.accounts.of_file for each in processes if each]
        for version, count in Counter(version_of(each[FIRST_USER]) for each in files if each).items():
            is_due = count >= majority(len(voters)) and version not in self._adopted
            must(not is_due, f"most voters have the users {version}, but the cluster has not adopted them")

    def replace_by_stale_machines(self, voters: list[str], chance: Random) -> None:
        """Edit the users of a healthy cluster, and replace most voters by machines without that edit."""
        computers = [self._cluster.computers[name] for name in voters]
        stale = self._latest[1]
        self._newest += 1
        for computer in computers:
            self._on_disk[computer.name] = self._newest
            self._restart(computer)
        self._run_until(lambda: self._latest[1] == self._newest, "an edit of all voters is not adopted")
        replaced = chance.sample(computers, majority(len(voters)))
        if chance.random() < 0.5:
            self._without_users.update(each.name for each in replaced)
        for computer in replaced:
            self._on_disk[computer.name] = stale
            computer.replace_disk()
            self._restart(computer)
        for computer in replaced:
            self._restart(computer)
        self._cluster.world.run_until(self._cluster.world.now + 2 * EDIT_EVERY_MS)

    def _restart(self, computer: Computer) -> None:
        def is_back() -> bool:
            computer.start()
            core = computer.core
            return core is not None and core.leader is not None and not core.recovering

        computer.crash()
        self._run_until(is_back, f"{computer.name} does not come back")

    def _run_until(self, condition: Callable[[], bool], complaint: str) -> None:
        world = self._cluster.world
        until = world.now + PATIENCE_MS
        while not condition():
            must(world.now < until, complaint)
            world.run_until(world.now + STEP_MS)
