"""Tables: the replicated state outside the keys.

Reading order
    table                      what each table must provide
    registry                   the list of all tables, and the two ways to change one
    views                      what the core reads from the tables of modules

The tables
    scripts, refused_scripts   the script cache, and an obsolete table that old snapshots may hold
    users, libraries           ACL users and function libraries; `size_limits` bounds these and the scripts
    encoding_limits            the sizes at which a value changes its encoding
    feature_level              which commands and results all members can apply
    sessions                   the replies that let a request be sent again and happen once
    master_name                the name under which Sentinel knew the source of a migration
"""
