"""RDB: the serialization format that Redis uses for its snapshot files and for DUMP and RESTORE.

This package reads the data of Redis up to 8.10 and of Valkey up to 9.1, except for the array type and the
types of Redis modules that IronKV does not implement. By default it writes RDB version 10, which Redis 7.0
and later can read. It can also write versions 11 and 12, and Valkey's version 80. It never compresses its
output.

The package opens no files itself. Damaged or malicious input raises Corrupt, and never produces an invalid
value. The code that encodes and decodes each data type is not here, but in `state.types.definitions`.

Reading order
    formats         the building blocks: lengths, strings, listpacks, and the numbers of versions and types
    values          encodes and decodes one value of any type
    versions        the differences between the versions of Redis and Valkey
    payload         the payloads of DUMP and RESTORE; `extent` estimates the cost of a RESTORE
    file            whole RDB files; `append_only` reads AOF files
    saved_indexes   finds the names and aliases of the search indexes in a file
"""
