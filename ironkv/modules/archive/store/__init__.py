"""Archive: continuous backup of a cluster to an object store, and the backup files that it is made of.

It reaches the nodes as a client does, and runs in a process of its own (DESIGN.md).

Guarantees
    An archive holds the committed log of a cluster, with snapshots, and in other folders those of the
    clusters that were restored from it. No object ever changes its meaning, so uploaders may be killed or
    run side by side. A reader returns exactly what the cluster committed, or
    names the object that is missing, damaged or foreign.

Reading order
    backup_file, encryption   one snapshot as a file, and age
    bucket                    the object store
    catalog                   the names of the objects, and what can be restored from them
    objects                   the contents of the objects: writing, checking and reading
    mixtures                  the sides of a folder to which diverged copies of a cluster have written
    source                    the nodes
    histories                 the folder of each history, and which one a restore takes
    uploader                  uploads the new entries each second
    maintenance               joins segments, takes snapshots and deletes old objects, beside the uploader
    verification              replays an archive, and compares it with the cluster's digests
    shards                    an archive for each shard
    restore_points            how the states of the shards fit together in a restore
    shard_histories           which of the folders of a shard a restore takes
    child                     the uploader as a child process of a node
"""
