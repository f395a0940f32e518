"""Scalable Bloom filters that are bit for bit compatible with those of RedisBloom.

Reads modify nothing, so they can be aborted at any point. When the leader tries out a write before logging
it, the write changes only a copy-on-write *fork* of the filter.

Reading order
    layout         the sizes and limits of a filter's sub-filters, and the header that describes them
    paged_bits     the bit array, in immutable pages that forks and snapshots share with the original
    bloom_filter   the object that a key holds
    rdb            the encoding of filters in DUMP payloads and RDB files
    bloom_type     registers Bloom filters as a data type
"""
