"""The serial oracle: whatever many clients see of a cluster, one Redis must show for the order of the log.

Clients send random pipelines, transactions and scripts to all nodes. Afterwards a real redis-server runs
their writes in the order of the committed log. Each reply to a write must be the one that Redis gives there.
Each read must get a reply that Redis gives at some place between the request and the reply. The log decides
about a write without a certain reply. At the end each node is read completely, so the states are compared,
too.

The oracle needs only what the clients saw and the entries of the log. So it judges simulated nodes
(`tests.sim.whole.serial_clients`) and real ones (`python -m tests.serial`) in the same way.

The oracle also checks that a refused write is not in the log, that no transaction runs after a watched key
has changed, and that keys and fields expire at the first entry whose time has reached their deadline.

It ignores the order of unordered replies, random choices, remaining TTLs, and the intended differences in
`tests.state.commands.compare`. It accepts that EXEC fails after WATCH without a change, as happens under a
new leader. The clients do not send the SCAN commands, DUMP, RESTORE, OBJECT, or commands that Redis 8.8 does
not have. The exceptions are the JSON and BF commands, which have models in Lua.

    grammar     random commands, sound and odd
    operations  what a client has sent, and what it was told
    workload    pipelines, transactions, WATCH and scripts, made so that the log can be matched with them
    jobs        the requests of a job queue on a full node, of which the refused ones must leave no trace
    matching    the place of each write in the log
    replay      the run on Redis, and the verdict
    migration   the model of IRONKV FOLLOW, which Redis cannot replay
    models      Lua that runs the commands of modules on a Redis without them
    documents   JSON commands, and their model
    filters     BF commands, and their model
    replies     the comparison of two replies, apart from time and random choices
    real_nodes  the same clients against three processes, which are killed meanwhile
"""
