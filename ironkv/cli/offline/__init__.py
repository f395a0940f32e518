"""Subcommands that read or write the data directories of stopped nodes.

data_dir        a directory, locked and opened for reading
create          new directories, which are either complete or rejected
dump, verify    show and check a directory (`key_listing`, `shard_listing`)
compact, skip   the two subcommands that change a directory
export_rdb      write a file for Redis
recover         a new directory from a survivor of a lost cluster
one_shard       when `restore` and `recover` accept a single shard
append_only     reads the append-only files of Redis for `ironkv import`
"""
