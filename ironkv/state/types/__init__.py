"""The types of values: data structures without commands, and all that other code must know about each type.

Reading order
    values                what a value offers: `bytes` for a string, a `Structure` for any other type
    value_types           the table of types, through which all generic code handles values
    definitions           the entries of that table: RDB, import, export, listings and the console
    hashes, lists, sets, zsets, streams   the structures
    field_expiry          hashes whose fields have deadlines
    packing               small collections as strings of bytes, while they are not in use
    overlay               cheap copies of large collections, for drafts
    sparse_tables         shrinks the hash tables that deletes have emptied
    bits, hyperloglog, geohash   computations on strings and on scores
    write_limits          the sizes that the leader allows a write to create
    recent                caches of parsed arguments, which a node clears when it returns memory
"""
