"""RDB: Redis's serialization format, used by its files and by DUMP.

The package reads what Redis up to 8.10 and Valkey up to 9.1 write, except arrays and values of modules
other than JSON. It writes version 10 by default, which Redis 7.0 and later can read, and versions 11, 12 and
Valkey's 80 on request. It never compresses what it writes.

The package is pure. Damaged or hostile input raises Corrupt, and never yields a value that breaks the rules
of its type.

The codec of each value type is part of the type's definition (`state.types.definitions`). The definitions
build on `formats`, and the other modules of this package build on the definitions.

Reading order
    formats       the building blocks: lengths, strings, listpacks, and the numbers of versions and types
    values        one value of any type
    versions      what differs between the versions of Redis and Valkey
    payload       DUMP and RESTORE; `extent` estimates the cost of a RESTORE
    file          whole RDB files; `append_only` reads append-only files
    saved_indexes the names and aliases of the search indexes in a file
"""
