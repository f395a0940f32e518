"""Tables: the parts of the replicated state that are not keys, such as users and cached scripts.

Reading order
    table             the base class of all tables
    registry          the list of all tables, and the two ways to change one
    views             the interfaces through which the core reads the tables of optional modules

The tables
    scripts           the script cache of EVALSHA
    users, libraries  ACL users and function libraries; `size_limits` bounds these and the scripts
    settings_users    the users that the cluster last took from the settings
    cluster_settings  the settings that all nodes share, such as `maxmemory`
    encoding_limits   the sizes at which a value changes its encoding
    keyspace_events   the value of notify-keyspace-events
    feature_level     which commands and formats all members support during a rolling upgrade
    popped_keys       the keys of recent blocking pops, whose elements may have to go back
    sessions          stored replies, so that a request that is retried after a failover runs only once
    master_name       the Sentinel master name of a Redis server from which the data was migrated
    refused_scripts   an obsolete table that old snapshots may contain
"""
