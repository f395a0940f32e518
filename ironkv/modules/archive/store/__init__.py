"""Continuous backup of a cluster to an object store, and the format of backup files.

An *archive* holds a cluster's committed Raft log and occasional snapshots, so that any point in time can be
restored. The *uploader* writes it. That is a separate process, which connects to the nodes as a client
(DESIGN.md). A cluster that was restored from the archive uploads to a new folder, called a *history*.

Guarantees
    An object's name always stands for the same content, so uploaders may be killed at any moment, and several
    may run at the same time. A reader either returns exactly what the cluster has committed, or names the
    object that is missing, corrupt or from another cluster.

Reading order
    backup_file, encryption   a snapshot as a single file, and its encryption with age
    bucket                    access to the object store
    catalog                   the names of the objects, and what can be restored from them
    objects                   the contents of the objects: writing, verifying and reading
    mixtures                  untangles a folder to which a cluster and a clone of it have both written
    source                    the uploader's connection to the nodes
    histories                 the folder of each history, and which one a restore uses
    uploader                  uploads the new entries each second
    maintenance               merges small objects, uploads snapshots and deletes expired objects
    verification              replays an archive, and compares the result with the cluster's digests
    shards                    one uploader for each shard
    cluster_choice            which cluster is archived if several answer at the uploader's addresses
    restore_points            from which shard a restore takes each hash slot
    shard_histories           which of a shard's folders a restore uses
    child                     the uploader as a child process of a node
"""
