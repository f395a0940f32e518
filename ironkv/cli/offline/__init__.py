"""Subcommands that read or write the data directories of stopped nodes.

data_dir        a directory, locked and opened for reading
create          new directories, which are either complete or rejected
dump, verify    show and check a directory (`key_listing`, `state_listing`, `one_key`)
compact, skip   the two subcommands that change the log
relocate        the declaration that all nodes have new addresses
recover         a new directory from a survivor of a lost cluster
reset_time      the option that sets the time of a new cluster back
"""
