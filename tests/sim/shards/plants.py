"""Planted bugs that the tests of this folder must catch (`tools/mutate`)."""

from tests.mutation.plant import SHARDS, Plant

PLANTS = (
    Plant(
        "shards, M1: the target serves as soon as it has all keys",
        "modules/shards/state/sharding.py",
        "        return 0 if self.own is None else bits_of(self.own.slots)\n",
        "        arrived = self._moving_bits if self.imported and self.imported.is_complete else 0\n"
        "        return 0 if self.own is None else bits_of(self.own.slots) | arrived\n",
        (SHARDS,),
    ),
    Plant(
        "shards, lost disks: an empty cluster at a shard's addresses answers",
        "modules/shards/node/unjoined.py",
        "            clients.close_gate(self)\n",
        "",
        (SHARDS,),
    ),
    Plant(
        "shards, M2: the new map is sent before it is committed",
        "modules/shards/node/coordinator.py",
        "            self._own.submit((Finish, move.id), Finish(move.id), need=Need.NOTHING)\n",
        "            self._own.submit((Finish, move.id), Finish(move.id), need=Need.NOTHING)\n"
        "            self._directory.to_leader(finished.by_name[move.target], MapNews(finished))\n",
        (SHARDS,),
    ),
    Plant(
        "shards, M3: a new leader of the source begins a complete import again",
        "modules/shards/machine/effects.py",
        "if state is not None and state.is_complete:",
        "if False:",
        (SHARDS,),
        also=(("modules/shards/node/importer.py", "imported.is_complete or (part.attempt", "(part.attempt"),),
    ),
    Plant(
        "shards, M4: the slots are frozen only when few changes are left",
        "modules/shards/node/export.py",
        "if backlog.copied_again > max(backlog.copied, CATCH_UP_MIN):",
        "if False:",
        (SHARDS,),
    ),
    Plant(
        "shards, M5: the sweep after a cancelled move deletes what the next one brings",
        "modules/shards/state/sharding.py",
        " & ~arriving)",
        ")",
        (SHARDS,),
        also=(
            (
                "modules/shards/machine/effects.py",
                "if state.parts or not has_keys(",
                "if True or not has_keys(",
            ),
        ),
    ),
    Plant(
        "shards, M5: an import begins among leftover keys",
        "modules/shards/machine/effects.py",
        "if state.parts or not has_keys(",
        "if True or not has_keys(",
        (SHARDS,),
    ),
    Plant(
        "shards, M6: the pause holds for all slots",
        "modules/shards/node/gate.py",
        "            key = args[1]\n",
        "            key = args[1]\n"
        "            if self._frozen_move is not None:\n"
        "                return SLOT_IS_MOVING if self._refuses else None\n",
        (SHARDS,),
    ),
    Plant(
        "shards, M6: the pause ends after a fixed time",
        "modules/shards/node/gate.py",
        "            self._refuses = True\n",
        "            self._refuses, self.open = True, self._sharding.owned\n",
        (SHARDS,),
    ),
    Plant(
        "shards, M7: the pause answers with an error that no client knows",
        "errors.py",
        '"TRYAGAIN the slot is',
        '"ERR the slot is',
        (SHARDS,),
    ),
    Plant(
        "shards, M8: MOVED names the cluster port",
        "modules/shards/node/gate.py",
        "{leader.port}",
        "{leader.cluster_port}",
        (SHARDS,),
    ),
    Plant(
        "shards, M10: only the leader knows of the freeze",
        "modules/shards/machine/effects.py",
        "is_frozen=True)",
        "is_frozen=not keyspace.for_others)",
        (SHARDS,),
    ),
    Plant(
        "shards, M12: commands list and count arriving keys",
        "state/keyspace/database.py",
        "else self.keyspace.slot_ownership.owned\n",
        "else _ALL_OWNED\n",
        (SHARDS,),
    ),
    Plant(
        "shards, M12: arriving and frozen keys are evicted",
        "state/keyspace/database.py",
        "else self.keyspace.slot_ownership.served\n",
        "else _ALL_OWNED\n",
        (SHARDS,),
        also=(
            ("state/commands/scripting/effects.py", " if keyspace.slot_ownership.served[slot_of(key)]]", "]"),
        ),
    ),
    Plant(
        "shards, M12: an eviction at the source is not copied",
        "state/commands/named_keys.py",
        "elif args[0] in EVICTIONS:",
        "elif False:",
        (SHARDS,),
    ),
    Plant(
        "shards, M13: moved keys lose their deadlines",
        "modules/shards/machine/parts.py",
        "db.set_deadline(key, deadline_ms)",
        "pass",
        (SHARDS,),
    ),
    Plant(
        "shards, M13: the target's time stays behind that of the freeze",
        "modules/shards/machine/effects.py",
        "        keyspace.advance(part.frozen_at_ms)\n",
        "",
        (SHARDS,),
    ),
)
