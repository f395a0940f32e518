"""The offline tools: subcommands that read or write the data directories of stopped nodes.

A data directory holds an `identity` file, a journal (the node's copy of the Raft log) and snapshots. The
tools rebuild the keys as a restarting node does: they load a snapshot, and apply the later journal entries
with the same state machine. For example:

    with OfflineNode(Path("data/node1")) as node:
        machine = node.state()  # the keys as of the last entry that is known to be committed

Read `data_dir` first. docs/offline-tools.md shows the tools from the outside.

    data_dir       opens and locks a directory, and rebuilds its state
    data_source    what a directory, a backup and an archive have in common
    dump           `ironkv dump`, with the helpers `key_listing`, `log_listing`, `state_listing`, `one_key`
                   and `csv_cells`
    undo           the option `--without`: replays the log without a mistaken command, with `undo_report`
    verify         `ironkv verify`: checks directories, and compares them
    compact        `ironkv compact`: replaces old entries with a snapshot, and shrinks the files
    create         writes the directories of a new cluster, for recover, restore and import
    recover        `ironkv recover`: creates a new cluster from one surviving node
    salvage        the option `--accept-loss`: reads what is intact in a damaged directory
    reset_time     the option `--reset-time`: sets the clock of a new cluster back
    skip           `ironkv skip`: removes an entry that no node can apply
    relocate       `ironkv relocate`: records that the nodes have new addresses
"""
