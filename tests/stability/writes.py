"""Requests that put every write command into a log, one a line. A line that begins with `!` gets an error.

The commands of shards and of a migration need more than one node, and are in `record_logs`.
"""

from hashlib import sha1
from typing import Final

FAR_S: Final = 9_000_000_000
"""An expiry time in the year 2255."""
FAR_MS: Final = 1_000 * FAR_S
LONG_S: Final = 7_000_000_000
LONG_MS: Final = 1_000 * LONG_S
MANY: Final = " ".join(f"e{number}" for number in range(140))
"""Enough elements for the large encoding of a set."""
SCORED: Final = " ".join(f"{number}.5 e{number}" for number in range(140))
SCRIPT: Final = "return redis.call('INCR', KEYS[1])"
SHA: Final = sha1(SCRIPT.encode()).hexdigest()
LIBRARY: Final = (
    "#!lua name=counting<newline>"
    "redis.register_function('count', function(keys) return redis.call('INCR', keys[1]) end)"
)
DUMPED: Final = "<dump of text>"
"""Stands for the reply of `DUMP text`."""
SEARCH: Final = "FT.SEARCH people @city:{rome} SORTBY age RETURN 1 name"
INDEX: Final = """
FT.CREATE people ON HASH PREFIX 1 person: SCHEMA name TEXT city TAG age NUMERIC SORTABLE
HSET person:1 name ann city rome age 41
HSET person:2 name bob city oslo age 30
HSET person:3 name eve city rome age 25
"""

WRITES: Final = f"""
SET flushed 1
FLUSHDB
SET flushed 2
FLUSHALL

SET text hello
SET text hi NX
SET text hello XX GET
SET text other IFEQ hi
SET far x PXAT {FAR_MS}
SET far y KEEPTTL
SET soon x PX 20
SETNX text no
SETNX first yes
SETEX seconds {LONG_S} v
PSETEX milliseconds {LONG_MS} v
GETSET first again
GETEX first EXAT {FAR_S}
GETEX first PERSIST
GETDEL first
APPEND text " world"
SETRANGE padded 70 end
MSET one 1 two 2 empty ""
MSETNX one 3 three 3
MSETNX three 3 four 4
MSETEX 2 five 5 six 6 NX EX {LONG_S}
INCR number
INCRBY number 41
DECR number
DECRBY number 2
INCRBYFLOAT fraction 0.1
INCREX bounded BYINT 7 UBOUND 5 SATURATE EX {LONG_S}
!INCR text
!INCRBY number 9223372036854775807
DELEX three IFEQ 4
DELEX three IFNE 4
DELIFEQ four 4
SETBIT bits 1000 1
BITFIELD bits INCRBY u8 8 200 OVERFLOW SAT INCRBY u8 8 200 SET i4 0 -3
BITOP NOT inverted bits
BITOP XOR mixed bits text
PFADD sparse a b c
PFADD dense {MANY}
PFDEBUG TODENSE dense
PFMERGE merged sparse dense
!PFADD text a

EXPIRE one {LONG_S}
PEXPIRE one {LONG_MS} LT
EXPIREAT two {FAR_S} NX
PEXPIREAT two {FAR_MS + 1} GT
PERSIST one
EXPIRE five -1
RENAME two renamed
RENAMENX renamed one
RENAMENX six renamed-once
!RENAME missing other
COPY text copied REPLACE
COPY text text DB 3
MOVE copied 3
SWAPDB 3 15
RESTORE restored {FAR_MS} "{DUMPED}" ABSTTL REPLACE
!RESTORE restored 0 "{DUMPED}"
DEL one missing
UNLINK mixed missing

RPUSH list a b c d e f g h i j k l m n o p q r s t u v w x y z
LPUSH list 1 2 3 a
LPUSHX list head
RPUSHX list tail
RPUSHX missing tail
LINSERT list BEFORE c x
LINSERT list AFTER none x
LSET list 1 set
!LSET list 99 set
LREM list -1 x
LPOP list
LPOP list 2
RPOP list
RPOP list 2
RPOP missing
LMOVE list moved LEFT RIGHT
LMOVEM list moved LEFT RIGHT COUNT 2 OBO
RPOPLPUSH list moved
LMPOP 2 missing list RIGHT COUNT 2
BLPOP missing list 1
BRPOP list 1
BLMOVE list moved RIGHT LEFT 1
BRPOPLPUSH list moved 1
BLMPOP 1 1 list LEFT COUNT 2
LTRIM list 1 -2
!LPUSH text a

SADD numbers 3 1 2 70000
SADD names ann bob eve joe ann
SADD large-set {MANY}
SPOP names
SPOP large-set 7
SREM numbers 2 9
SMOVE numbers names 1
SUNIONSTORE united numbers names
SINTERSTORE common united numbers
SDIFFSTORE rest united numbers
SORT numbers DESC LIMIT 0 5 STORE sorted
SORT names ALPHA GET # STORE sorted-names
!SADD text a

HSET hash name ann visits 1 a 1 b 2 c 3 d 4 e 5 f 6 g 7
HMSET hash h 8 name bob
HSETNX hash name eve
HSETNX hash i 9
HINCRBY hash visits 2
HINCRBYFLOAT hash share 0.25
!HINCRBY hash name 1
HDEL hash i none
HEXPIRE hash {LONG_S} FIELDS 2 a none
HPEXPIRE hash 20 FIELDS 1 b
HEXPIREAT hash {FAR_S} NX FIELDS 2 a c
HPEXPIREAT hash {FAR_MS} FIELDS 1 d
HPERSIST hash FIELDS 2 d e
HGETEX hash PXAT {FAR_MS} FIELDS 2 e none
HGETDEL hash FIELDS 2 f none
HSETEX hash FNX PXAT {FAR_MS} FIELDS 1 j 10
HSET wide-hash long {"v" * 100} short v

ZADD scores 1.5 a -2 b inf c 4 d
ZADD scores GT CH 1 a 5 d 6 e
ZADD scores XX INCR 0.25 a
ZINCRBY scores 0.1 a
!ZINCRBY scores -inf c
ZADD large-scores {SCORED}
ZPOPMIN large-scores 3
ZPOPMAX large-scores
ZMPOP 2 missing large-scores MIN COUNT 2
BZPOPMIN large-scores 1
BZPOPMAX large-scores 1
BZMPOP 1 1 large-scores MAX COUNT 2
ZREM large-scores e20 none
ZREMRANGEBYRANK large-scores 0 1
ZREMRANGEBYSCORE large-scores (30.5 33.5
ZADD letters 0 a 0 b 0 c 0 d
ZREMRANGEBYLEX letters (a [c
ZUNIONSTORE weighted 2 scores numbers WEIGHTS 2 3
ZINTERSTORE highest 2 scores letters AGGREGATE MAX
ZDIFFSTORE others 2 scores letters
ZRANGESTORE range large-scores 50 40 BYSCORE REV LIMIT 1 3
GEOADD places 13.361389 38.115556 Palermo 15.087269 37.502669 Catania
GEORADIUS places 15 37 200 km STOREDIST near
GEORADIUSBYMEMBER places Palermo 200 km STORE nearer
GEOSEARCHSTORE boxed places FROMLONLAT 15 37 BYBOX 400 400 km ASC

EVAL "for n = 1, 12 do redis.call('XADD', KEYS[1], n .. '-0', 'job', n) end" 1 stream
XADD stream 12-* f 1
!XADD stream 1-1 f 1
XADD missing NOMKSTREAM * f 1
XGROUP CREATE stream workers 0
!XGROUP CREATE stream workers 0
XGROUP CREATE stream late $
XGROUP CREATE empty-stream workers $ MKSTREAM
XGROUP SETID stream late 2-0 ENTRIESREAD 2
XGROUP CREATECONSUMER stream workers idle
XREADGROUP GROUP workers ann COUNT 8 STREAMS stream >
XREADGROUP GROUP workers ann COUNT 2 STREAMS stream 0
XREADGROUP GROUP late eve COUNT 1 NOACK STREAMS stream >
XACK stream workers 1-0 99-0
XACKDEL stream workers DELREF IDS 2 2-0 99-0
XDEL stream 3-0 99-0
XDELEX stream ACKED IDS 2 4-0 1-0
XCLAIM stream workers bob 0 5-0 RETRYCOUNT 7
XAUTOCLAIM stream workers joe 0 0 COUNT 3
XGROUP DELCONSUMER stream workers joe
XGROUP DESTROY stream late
XTRIM stream MINID 5
XADD stream MAXLEN 8 * f 2 g 3
XSETID empty-stream 5-5 ENTRIESADDED 3 MAXDELETEDID 2-2

JSON.SET document $ '{{"name":"ann","tags":["a",1.5],"visits":2,"on":true,"x":1,"y":2,"z":[1]}}'
JSON.MSET document $.visits 3 second $ [1]
JSON.MERGE document $ '{{"more":{{"a":1}},"y":null}}'
JSON.NUMINCRBY document $.visits 2
JSON.NUMMULTBY document $.visits 1.5
JSON.NUMPOWBY document $.visits 2
JSON.STRAPPEND document $.name '"e"'
JSON.TOGGLE document $.on
JSON.ARRAPPEND document $.tags null 4 5
JSON.ARRINSERT document $.tags 1 '"b"'
JSON.ARRPOP document $.tags 0
JSON.ARRTRIM document $.tags 0 2
JSON.CLEAR document $.z
JSON.DEL document $.x
JSON.FORGET document $.more.a
!JSON.NUMINCRBY missing $ 1

BF.RESERVE reserved 0.01 20 NONSCALING
!BF.RESERVE reserved 0.01 20
BF.ADD filter e1
BF.MADD filter e1 e2
BF.INSERT grown-filter CAPACITY 50 ITEMS {MANY}
BF.LOADCHUNK loaded-filter 1 "<header of filter>"

FT.CREATE dropped ON HASH PREFIX 1 dropped: SCHEMA name TAG
HSET dropped:1 name ann
FT.ALTER dropped SCHEMA ADD place GEO
FT.ALIASADD alias dropped
FT.ALIASUPDATE alias dropped
FT.ALIASDEL alias
FT.DROPINDEX dropped DD
FT.CREATE dropped ON JSON PREFIX 1 dropped: SCHEMA $.name AS name TAG
FT.DROP dropped

CHANGEFEED CREATE changes PREFIX hash MAXLEN 100 VALUES 1000
HSET hash watched 1
CHANGEFEED DROP changes
CONFIG SET notify-keyspace-events Kg
IRONKV THRESHOLDS zset-max-listpack-entries 100
ACL SETUSER reader on >secret %R~text &news +@read (~queue:* +lpush)
ACL SETUSER gone on nopass
ACL DELUSER gone missing
SCRIPT LOAD "return 1"
SCRIPT FLUSH
SCRIPT LOAD "{SCRIPT}"
EVALSHA {SHA} 1 number
EVAL "redis.call('SADD', KEYS[1], 1, 2, 3) return redis.call('SPOP', KEYS[1])" 1 drawn
FUNCTION LOAD REPLACE "{LIBRARY}"
FUNCTION DELETE counting
FUNCTION FLUSH
FUNCTION LOAD "{LIBRARY}"
FCALL count 1 number
IRONKV REFUSE-SCRIPT {"a" * 40} why
IRONKV REFUSE-SCRIPT {"b" * 40} why
IRONKV ALLOW-SCRIPT {"b" * 40}
!IRONKV ALLOW-SCRIPT {"c" * 40}
MULTI
INCR number
LPUSH text wrong-type
LPUSH list queued
EXEC
{INDEX}
"""
LATER_WRITES: Final = """
APPEND text !
RPOP moved
SPOP large-set 2
HINCRBY hash visits 1
ZINCRBY scores 1 a
XADD stream * later 1
HSET person:4 name joe city rome age 33
PUBLISH news hello
"""
"""Writes that change the values of a snapshot."""
