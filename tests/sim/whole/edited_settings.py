"""The operator of `edited_users` also edits a setting of the cluster, and changes it with CONFIG SET.

Each version of the files and each command has a value of its own, so the value tells where it comes from. The
cluster may adopt a version only if most voters have started with it, and only once: otherwise a restart with
unchanged files would have undone a command. In the end, all nodes must use the cluster's value.
"""

from collections import Counter, defaultdict
from typing import TYPE_CHECKING, Final

from ironkv.raft.voters import majority
from ironkv.state.tables.cluster_settings import ClusterSettings, SettingSource, SharedSetting
from tests.sim.checks import must

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster
    from tests.sim.whole.computer import Computer

KEY: Final = "search.max_aggregate_results"
"""A setting whose values here are too high to affect any request."""
OF_FILES: Final = 1_000_000
OF_COMMANDS: Final = 2_000_000
COMMAND_EVERY_MS: Final = 2_000


class SettingEdits:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._chance = cluster.knobs.chance("setting edits")
        self._commands = 0
        self._started_with = defaultdict[int, set[str]](set)
        self._adopted: set[int] = set()
        self._index = 0
        """Index of the newest entry that any node has applied."""
        self._latest: SharedSetting | None = None

    def value_for(self, computer: Computer, version: int) -> int:
        self._started_with[OF_FILES + version].add(computer.name)
        return OF_FILES + version

    def go_on(self) -> None:
        cluster = self._cluster
        if cluster.world.now > cluster.calm_from:
            return
        cluster.world.after(self._chance.expovariate(1 / COMMAND_EVERY_MS), self.go_on)
        self._commands += 1
        command = [b"CONFIG", b"SET", b"search-max-aggregate-results", b"%d" % (OF_COMMANDS + self._commands)]
        cluster.order(cluster.computers[self._chance.choice(cluster.names)], [command])

    def check(self, settings: ClusterSettings, index: int) -> None:
        """Check the settings as some node has them after the entry at `index`."""
        if index <= self._index:
            return
        self._index = index
        before = self._latest
        self._latest = after = settings.shared.get(KEY)
        if after is None or after.of_files is None or self._cluster.changing:
            return
        value = int(after.of_files)
        needed = majority(len(self._cluster.founders))
        must(len(self._started_with[value]) >= needed, f"a minority's setting is adopted: {value}")
        if before is None or before.of_files != after.of_files:
            must(
                needed == 1 or value not in self._adopted, f"stale files have brought back the value {value}"
            )
            self._adopted.add(value)
        else:
            is_undone = before.source is SettingSource.COMMAND and after.source is not SettingSource.COMMAND
            must(not is_undone, f"unchanged files have undone a CONFIG SET at entry {index}")

    def check_at_last(self, leader: Computer) -> None:
        assert leader.core is not None
        assert leader.process is not None
        voters = leader.core.configuration.voters
        processes = [each for name in voters if (each := self._cluster.computers[name].process)]
        shared = leader.process.keyspace.tables.cluster_settings.shared.get(KEY)
        ((value, count),) = Counter(each.settings.given[KEY] for each in processes).most_common(1)
        if count >= majority(len(voters)) and not self._cluster.changing:
            must(value in self._adopted, f"most voters have the value {value}, but it is not adopted")
        if shared is not None and shared.value is not None:
            in_effect = {each.settings.value(KEY) for each in processes}
            must(in_effect == {int(shared.value)}, f"the nodes use {in_effect}, and not {shared.value!r}")
