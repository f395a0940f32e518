"""RDB: Redis's serialization format, used by its files and by DUMP.

The package reads what Redis up to 8.10 and Valkey up to 9.1 write, except arrays and values of modules. It
writes version 10 by default, which Redis 7.0 and later can read, and versions 11, 12 and Valkey's 80 on
request. It writes nothing compressed.

The package is pure. Damaged or hostile input raises Corrupt, and never yields a value that breaks the rules
of its type.

Read `reader` first, then `values`, `versions` and `file`.
"""
