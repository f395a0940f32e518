"""The numbers of RDB versions, and the type numbers that precede values (RDB_TYPE_* in Redis's rdb.h).

One value type has several type numbers, because Redis has added encodings over the years.
"""

from typing import Final

VERSION: Final = 10
"""RDB version that is written by default. Redis 7.0 and later can read it."""
VERSION_72: Final = 11
"""RDB version of Redis 7.2, which added sets as listpacks and the last activity of stream consumers."""
VERSION_FIELDS: Final = 12
"""First version with deadlines of hash fields, that of Redis 7.4."""
VERSION_MAX: Final = 12
"""Highest RDB version of Redis that can be written, that of 7.4. `rdb.versions` can read later ones."""
VERSION_VALKEY: Final = 80
"""RDB version of Valkey 9, which has another type for deadlines of hash fields and refuses version 12."""
FORMATS: Final = {"redis": VERSION, "valkey": VERSION_VALKEY}
"""Lowest RDB version of an exported file, by the name of its format."""

STRING: Final = 0
LIST: Final = 1
SET: Final = 2
ZSET: Final = 3
HASH: Final = 4
ZSET_2: Final = 5
MODULE_1: Final = 6
MODULE_2: Final = 7
HASH_ZIPMAP: Final = 9
LIST_ZIPLIST: Final = 10
SET_INTSET: Final = 11
ZSET_ZIPLIST: Final = 12
HASH_ZIPLIST: Final = 13
LIST_QUICKLIST: Final = 14
HASH_LISTPACK: Final = 16
ZSET_LISTPACK: Final = 17
LIST_QUICKLIST_2: Final = 18
SET_LISTPACK: Final = 20
HASH_VALKEY: Final = 22
HASH_FIELDS: Final = 24
HASH_FIELDS_LISTPACK: Final = 25
# The numbers of streams (15, 19, 21, 26 and 27) are with their codec, in `types.definitions.stream_rdb`.
