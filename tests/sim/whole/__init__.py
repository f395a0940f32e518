"""Simulated clusters of whole nodes in virtual time, each from one seed.

These parts are real: the Raft core, driver, proposals, reads, request loop, clients, the bytes of frames,
journal, snapshots and their transfer, recovery, compaction and the state machine. The layers below them are
simulated:

    world       time and random numbers: clocks that drift and jump, an event queue
    outside     the random numbers of all modules, so that a seed repeats its run
    knobs       the thresholds that each seed draws: sizes of batches, chunks and buffers, often tiny
    script_time the drawn time of scripts, which moves some of them to the thread
    long_reads  the signal that ends a long read, or makes further reads wait
    long_writes the signal that ends a write on a draft
    lmdb        LMDB in memory, on disks that fail, fill up, and lose unsynced data
    threads     the threads of journal and snapshots, as delays
    computer    a machine: its clock and disk, and the process that runs on it
    cluster     the network between the computers, and the run: a storm, then a calm
    liveness    the last phase of a run: faults that stay, while a healthy majority must serve its clients
    slowness    the faults of that phase in which all disks or all links are slow
    retrying_clients  the fault of that phase in which the disks hang, while clients time out and retry
    lost_disks      the fault of that phase in which all members lose their disks
    backlog         the form of that phase in which a job queue fills the memory, and drains through failovers
    founding        the command that founds the cluster, and its late repetitions
    tcp         the connections of that phase, on which the real links of the nodes run
    troubles    the faults in one run, and their rates
    outages     disks that hang in the storm, so that held writes meet the other mechanisms
    mass_expiry keys that expire together on a full leader, whose writes must wait for their memory
    clocks      steps of the wall clocks, and the check that keys live as long as their TTL says
    exceptions  exceptions at drawn places, in marked requests and in background work
    callers     connections to the nodes, with requests and replies
    clients     clients, their commands, and the checks of the replies
    serial_clients  other clients, whose replies a real Redis judges (`tests.serial`)
    sole_writer  the base of the next three, whose keys no other client uses
    documents   clients of JSON documents, whose replies a plain model judges
    filters     a client of Bloom filters, which accepts no false negative
    restores    a client that restores streams beyond the limit of a block
    archiver    reads the log from any node, as `ironkv archive` does, and moves its mark
    bystanders  clients that monitor, subscribe, pause, kill and break the protocol beside these
    subscribers checks of pub/sub across the nodes
    searches    clients of search indexes; each index is compared with a new one, and each query with a scan
    change_feeds  writers and readers of change feeds; each copy from the records is compared with the store
    scenes      connections that act together, and requests that reach the limits of work and memory
    administration  inspection, backups, restarts and nearly full disks, beside any clients
    lifecycle   a node that loads its state, or hands over before it stops
    proxies     a proxy, whose clients demand that each request takes effect exactly once
    marked      requests that crash or stall whichever node runs them, and the count of the leaders they cost
    workers     clients that leave during a blocking command, which must not be sent again then
    leaving_workers  clients that take unique jobs and leave at any moment, so that the jobs must return once
    replacements  a new proxy takes over the clients of the old one
    refusals    the check that only a request which has met two lost leaders is refused for that reason
    intruder    a user who may only read, and attacks the sessions of the proxy and the followers
    edited_settings  does the same as the next with a setting of the cluster, and also sends CONFIG SET
    edited_users edits a user in the settings of most machines, which only a majority may bring into effect
    former_user  logs in with revoked passwords at nodes that are cut off, and must change no user
    secret_replies  requests whose replies may hold a password, and must stay out of the journals
    source      the source of a migration
    caches      what clients have cached, and the check that it is not stale
    membership  operators that change the members, and nodes that ask to join
    history     the check that the replies are linearizable
    checks      invariants that hold at every moment, whatever fails
    cycles      the check that unused objects of a node are freed without a full garbage collection
    pairs       the mechanisms that are active at the same moment
    branches    the branches of the code that the runs reach

`tools/sim --replay SEED` replays one run with its trace, and `tools/sim --seeds N` does many runs.
"""
