"""The data types of Redis as data structures. The commands that use them are in `state.commands`.

Reading order
    values            the interface of a value: `bytes` for a string, and `Structure` for any other type
    value_types       the registry of types, used by code that handles values of any type
    definitions       one class per type that says how to copy, export, import and display its values
    hashes, lists, sets, zsets, streams   the data structures
    field_expiry      hashes whose fields have TTLs
    packing           stores a collection of up to 1,024 elements as one bytes object while it is idle
    overlay           copy-on-write dicts and lists, so that a script can work on a cheap copy of a value
    sparse_tables     shrinks a dict after most of its items were deleted
    bits, hyperloglog, geohash   the algorithms of bitmaps, HyperLogLogs and GEO commands
    write_limits      limits on the size of values, which the leader checks before it logs a write
    recent            small caches, which a node clears when it returns memory to the operating system
"""
