"""Definitions of the value types: one class for each type, whose instance is its entry in `value_types`.

The methods of a definition that reads call, such as `rdb_encode`, may be interrupted at any
point (`ironkv.interruption`). So they must change nothing but their own variables.

Reading order
    value_type        what an entry contains, and who uses each field
    string_type       the shortest definition, and that of an immutable type
    collection_type   what lists, sets, hashes and sorted sets have in common
    list_type, set_type, hash_type, zset_type, stream_type (with `stream_rdb`), json_type
"""
