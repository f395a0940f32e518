"""Simulation of shards: real nodes move slots under faults, from one seed (design/testing.md).

A run lasts only a few simulated seconds. Its faults and requests are aimed at the steps of the moves, because
random times would seldom meet one. Clocks, disks and threads are those of `tests.sim.whole`.
The sockets between shards, client-side caches, corrupt files and drifting clocks are not simulated.

`--replay SEED` repeats one run and prints its trace. Half of the runs have a real proxy, and `--proxy`
selects those. `tools/mutate --only shards,` plants the bugs M1 to M13 of the design of shards, and this
simulation must catch each of them.

    machine    a machine, its node and their connections
    cluster    the shards, the network between the machines, and the run
    operator   founds, adds and removes shards, and orders moves
    clients    requests that follow MOVED, and their history
    proxies    a proxy, and plain clients that demand "exactly once"
    faults     what may fail at a step of a move
    checks     the invariants
    disabling  the way back: a run gives up its shards, and grows again
    histories  the end of a run: a shard is set back, or rejoins from a backup
    scale      measurements of a cluster of many shards
"""
