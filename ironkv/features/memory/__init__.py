"""Memory: keeps the data within `limits.maxmemory`, and within what the machine has.

Only the leader refuses writes or evicts keys, and it logs each eviction. So all replicas have the same keys,
whatever their own limits are.

Read in this order:
    memory           the feature: what admission asks, the MEMORY commands, and INFO memory
    headroom         how much more writes may add, and the error when they may not
    free_memory      what the limits of this node and of its followers leave
    counted_memory   what counts against the limit; `buffers` and `held_memory` do not
    limit            how much of `limits.maxmemory` the container and fragmentation leave
    default_limit    when the default of that setting does not apply
    eviction         which keys the leader deletes, and when
    pressure         how garbage and snapshots give way to entries, on every node
    machine_memory, allocator, lazy_free, cycles, defragmenter, huge_pages    the process and the system
"""
