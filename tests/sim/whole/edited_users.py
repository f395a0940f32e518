"""An operator who edits a user in the settings of one machine after the other, and misses some machines.

A node has the edit from its next start on. Each version of the settings gives the user another key pattern.
The cluster may adopt a version only if most voters have started with it, and must do so in the end.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from typing import TYPE_CHECKING, Final

from ironkv.raft.voters import majority
from ironkv.state.tables.users import User
from tests.sim.checks import must
from tests.sim.whole.checks import FIRST_USER

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster
    from tests.sim.whole.computer import Computer

EDIT_EVERY_MS: Final = 1_500
REACHED: Final = 0.75
"""Chance that an edit reaches a machine."""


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

    def setting_for(self, computer: Computer) -> str:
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

    def check_adopted(self, user: User) -> None:
        """Check the user as some node has it after an entry."""
        version = version_of(user)
        self._adopted.add(version)
        if self._first is None:
            self._first = version
        if version != self._first and not self._cluster.changing:
            needed = majority(len(self._cluster.founders))
            must(len(self._started_with[version]) >= needed, f"a minority's users are adopted: {version}")

    def check_at_last(self, leader: Computer) -> None:
        assert leader.core is not None
        assert leader.process is not None
        voters = leader.core.configuration.voters
        processes = [self._cluster.computers[name].process for name in voters]
        versions = Counter(
            version_of(each.features.authorizer.accounts.of_file[FIRST_USER]) for each in processes if each
        )
        ((version, count),) = versions.most_common(1)
        # A single voter does not return to a version that several voters have replaced.
        may_be_outvoted = len(voters) == 1 and version in self._adopted
        if count >= majority(len(voters)) and not may_be_outvoted:
            adopted = version_of(leader.process.keyspace.tables.users[FIRST_USER])
            must(adopted == version, f"most voters have the users {version}, but the cluster has {adopted}")
