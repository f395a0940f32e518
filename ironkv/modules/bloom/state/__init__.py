"""Scalable Bloom filters, with the same bits as those of RedisBloom.

A read changes nothing here, so it may be interrupted anywhere. A write on a draft changes only its fork.

Reading order
    layout         the layers of a filter: their sizes, their limits, and the header that describes them
    paged_bits     the bits, in pages that a draft and a snapshot share with the original
    bloom_filter   the value of a key
    rdb            filters in DUMP payloads and RDB files
    bloom_type     the entry in the table of value types
"""
