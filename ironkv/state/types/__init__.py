"""The types of values: data structures without commands.

Reading order
    values, value_types   what every type offers, and the table of types
    hashes, lists, sets, zsets, streams   the collections
    field_expiry          hashes whose fields have deadlines
    packing               small collections as strings of bytes, while they are not in use
    overlay               cheap copies of large collections, for drafts
    bits, hyperloglog, geohash   computations on strings and on scores
    recent                caches of parsed arguments, which an emptied node clears
"""
