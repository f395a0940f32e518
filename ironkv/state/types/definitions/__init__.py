"""One `ValueType` subclass for each data type, which says how to copy, export, import and show its values.

Read commands such as DUMP call some of these methods, for example `rdb_encode`. A read that takes too long
can be aborted at any point (`ironkv.interruption`), so such a method must change nothing but its local
variables.

Reading order
    value_type        the base class, with all attributes and methods that a type must provide
    string_type       the shortest definition, and an example of an immutable type
    collection_type   what lists, sets, hashes and sorted sets have in common
    list_type, set_type, hash_type, zset_type, stream_type (with `stream_rdb`)   the other core types
"""
