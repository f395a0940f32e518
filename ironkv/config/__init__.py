"""Settings of a node, and where they come from.

Every value is checked before a node uses it, and an error names the setting and its source.

Read the files in this order:

    settings       declares the types, limits and defaults
    sizes          parses and formats sizes such as `512mb`
    validation     checks values against these types, and writes a message for each invalid one
    parameters     maps the names of Redis, such as `maxmemory`, to the settings
    redis_conf     parses the syntax of redis.conf
    directives     decides what each directive of redis.conf means for IronKV
    command_line   parses the arguments of `ironkv serve`
    environment    reads the variables of the form IRONKV_SECTION_KEY
    cluster_values encodes the settings that are replicated, and parses a node's override of them
    sources        combines the command line, the environment and the file
    local_cluster  names the files that `ironkv cluster start` shares between its nodes
    access         lists the settings that all shards must agree on
    archive_url    checks the URL for continuous backups
"""
