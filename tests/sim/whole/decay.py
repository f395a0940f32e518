"""Decay: records of running nodes are damaged, and scrubbing repairs them.

Once the damaged record has left the disk, the disk counts as sound again. So the node must then start from
it, and all checks of its log apply.
"""

from typing import TYPE_CHECKING, Final

from ironkv.storage import codec
from tests.sim.checks import must

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster
    from tests.sim.whole.computer import Computer

EVERY_MS: Final = 300.0
TABLES: Final = (("journal", b"entries"), ("snapshots", b"images"))


class Decay:
    """Damages one disk at a time during the storm."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._chance = cluster.knobs.chance("decayed records")
        self._victims: set[str] = set()

    def go_on(self) -> None:
        cluster = self._cluster
        running = [each for each in cluster.computers.values() if each.core is not None]
        for computer in running:
            assert computer.process is not None
            is_sound = computer.name not in self._victims and not computer.disk.damaged
            has_found = computer.process.persistence.scrubber.damage_count > 0
            must(not (is_sound and has_found), f"{computer.name} finds damage on a sound disk")
        if not cluster.stormy:
            return
        if running:
            self._damage(self._chance.choice(running))
        cluster.world.after(EVERY_MS, self.go_on)

    def _damage(self, computer: Computer) -> None:
        cluster = self._cluster
        disk = computer.disk
        process = computer.process
        assert process is not None
        environment, name = self._chance.choice(TABLES)
        table = disk.table(environment, name)
        keys = table.keys
        if name == b"entries":  # the checks read later entries from the disk
            keys = [key for key in keys[:-1] if codec.index_of(key) < process.state_machine.applied]
        if not keys or disk.damaged or not cluster.may_lose_a_disk(computer):
            return
        key = self._chance.choice(keys)
        intact = table.values[key]
        damaged = disk.damage_record(self._chance, table, key)
        self._victims.add(computer.name)
        cluster.tell(f"a record in the {environment} of {computer.name} decays")

        def watch() -> None:
            if computer.disk is not disk or computer.beyond_help or disk.damaged > 1:
                return
            if table.values.get(key) == damaged and cluster.has_last_copy(computer):
                # The operators have since removed the other voters, so this disk must not be lost.
                table.put(key, intact)
            if table.values.get(key) == damaged:
                cluster.world.after(EVERY_MS / 10, watch)
            else:
                disk.forget_damage()
                cluster.tell(f"the disk of {computer.name} is sound again")

        watch()
