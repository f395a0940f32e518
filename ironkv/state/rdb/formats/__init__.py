"""The building blocks of RDB. They know nothing of IronKV's values.

Reading order
    reader, writer              lengths and strings, of which everything else consists
    numbers                     the numbers of RDB versions and of value types
    listpack, intset, ziplist   the compact encodings in which Redis stores small collections
    modules                     values and other data of Redis modules
    lzf, checksum, corrupt      decompression, CRC-64, and the errors of reading
"""
