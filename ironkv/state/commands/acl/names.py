"""Names that ACL rules may use, beyond or below those of the command table.

Rules are checked when their entry is applied, so these lists are part of the log's meaning. A change of them
needs a new feature level.
"""

from __future__ import annotations

from typing import Final

_ABSENT: Final = b"""
    arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget armset
    arnext arop arring arscan arseek arset client|import-source clusterscan cluster|addslots
    cluster|addslotsrange cluster|bumpepoch cluster|cancelslotmigrations cluster|delslots
    cluster|delslotsrange cluster|failover cluster|flushslot cluster|flushslots cluster|forget
    cluster|getslotmigrations cluster|meet cluster|migrateslots cluster|migration cluster|replicate
    cluster|reset cluster|saveconfig cluster|set-config-epoch cluster|setslot cluster|syncslots hotkeys
    hotkeys|get hotkeys|help hotkeys|reset hotkeys|start hotkeys|stop migrate module|load module|loadex
    module|unload replicaof restore-asking slaveof trimslots vadd vcard vdim vemb vgetattr vinfo vismember
    vlinks vrandmember vrange vrem vsetattr vsim xcfgset xidmprecord xnack @array @bloom @cms @cuckoo
    @tdigest @timeseries @topk ft._alterifnx ft._createifnx ft._dropifx ft._dropindexifx ft._aliasaddifnx
    ft._aliasdelifx ft.add ft.aggregate ft.aliaslist ft.config ft.config|get ft.config|help ft.config|set
    ft.cursor ft.cursor|del ft.cursor|read ft.debug ft.del ft.dictadd ft.dictdel ft.dictdump ft.drop
    ft.explain ft.explaincli ft.get ft.hybrid ft.mget ft.profile ft.spellcheck ft.sugadd ft.sugdel
    ft.sugget ft.suglen ft.synadd ft.syndump ft.synupdate
"""
ABSENT: Final = frozenset(_ABSENT.split())
"""Commands and categories of Redis 8.8 and Valkey 9.1 that the command table may lack.

Rules that were written for these servers name them, mostly to deny them. Such a rule is kept, and takes
effect if IronKV gets the command.
"""
ABSENT_MODULES: Final = (
    b"_ft.",
    b"bf.",
    b"cf.",
    b"cms.",
    b"search.",
    b"tdigest.",
    b"timeseries.",
    b"topk.",
    b"ts.",
)
"""Prefixes of further such commands. IronKV has no command with one of them, so a typo opens nothing."""

_OF_LEVEL_3: Final = b"""
    acl acl|cat acl|deluser acl|dryrun acl|genpass acl|getuser acl|help acl|list acl|load acl|log acl|save
    acl|setuser acl|users acl|whoami append asking auth bgrewriteaof bgsave bitcount bitfield bitfield_ro
    bitop bitpos blmove blmpop blpop brpop brpoplpush bzmpop bzpopmax bzpopmin client client|caching
    client|capa client|getname client|getredir client|help client|id client|info client|kill client|list
    client|maint_notifications client|no-evict client|no-touch client|pause client|reply client|setinfo
    client|setname client|tracking client|trackinginfo client|unblock client|unpause cluster
    cluster|count-failure-reports cluster|countkeysinslot cluster|getkeysinslot cluster|help cluster|info
    cluster|keyslot cluster|links cluster|myid cluster|myshardid cluster|nodes cluster|replicas
    cluster|shards cluster|slaves cluster|slot-stats cluster|slots command commandlog commandlog|get
    commandlog|help commandlog|len commandlog|reset command|count command|docs command|getkeys
    command|getkeysandflags command|help command|info command|list config config|get config|help
    config|resetstat config|rewrite config|set copy dbsize debug decr decrby del delex delifeq digest
    discard dump echo eval eval_ro evalsha evalsha_ro exec exists expire expireat expiretime failover
    fcall fcall_ro flushall flushdb function function|delete function|dump function|flush function|help
    function|kill function|list function|load function|restore function|stats geoadd geodist geohash
    geopos georadius georadius_ro georadiusbymember georadiusbymember_ro geosearch geosearchstore get
    getbit getdel getex getrange getset hdel hello hexists hexpire hexpireat hexpiretime hget hgetall
    hgetdel hgetex hincrby hincrbyfloat hkeys hlen hmget hmset hpersist hpexpire hpexpireat hpexpiretime
    hpttl hrandfield hscan hset hsetex hsetnx hstrlen httl hvals incr incrby incrbyfloat increx info
    ironkv ironkv|allow-script ironkv|archived ironkv|attach ironkv|backup ironkv|entries ironkv|feed
    ironkv|feed-count ironkv|follow ironkv|forget-archive ironkv|leader ironkv|records
    ironkv|refuse-script ironkv|refused-scripts ironkv|session-open ironkv|session-resume
    ironkv|session-run ironkv|thresholds ironkv|watched-since keys lastsave latency latency|doctor
    latency|graph latency|help latency|histogram latency|history latency|latest latency|reset lcs lindex
    linsert llen lmove lmovem lmpop lolwut lpop lpos lpush lpushx lrange lrem lset ltrim memory
    memory|doctor memory|help memory|malloc-stats memory|purge memory|stats memory|usage mget module
    module|help module|list monitor move mset msetex msetnx multi object object|encoding object|freq
    object|help object|idletime object|refcount persist pexpire pexpireat pexpiretime pfadd pfcount
    pfdebug pfmerge pfselftest ping psetex psubscribe psync pttl publish pubsub pubsub|channels
    pubsub|help pubsub|numpat pubsub|numsub pubsub|shardchannels pubsub|shardnumsub punsubscribe quit raft
    raft|add raft|help raft|members raft|promote raft|remove raft|snapshot raft|status raft|transfer
    randomkey readonly readwrite rename renamenx replconf reset restore role rpop rpoplpush rpush rpushx
    sadd save scan scard script script|debug script|exists script|flush script|help script|kill
    script|load script|show sdiff sdiffcard sdiffstore select sentinel sentinel|ckquorum
    sentinel|get-master-addr-by-name sentinel|get-primary-addr-by-name sentinel|help sentinel|master
    sentinel|masters sentinel|myid sentinel|primaries sentinel|primary sentinel|replicas
    sentinel|sentinels sentinel|slaves set setbit setex setnx setrange shards shards|add shards|cancel
    shards|help shards|init shards|join shards|map shards|move shards|remove shards|status shutdown sinter
    sintercard sinterstore sismember slowlog slowlog|get slowlog|help slowlog|len slowlog|reset smembers
    smismember smove sort sort_ro spop spublish srandmember srem sscan ssubscribe strlen subscribe substr
    sunion sunioncard sunionstore sunsubscribe swapdb sync time touch ttl type unlink unsubscribe unwatch
    wait waitaof watch xack xackdel xadd xautoclaim xclaim xdel xdelex xgroup xgroup|create
    xgroup|createconsumer xgroup|delconsumer xgroup|destroy xgroup|help xgroup|setid xinfo xinfo|consumers
    xinfo|groups xinfo|help xinfo|stream xlen xpending xrange xread xreadgroup xrevrange xsetid xtrim zadd
    zcard zcount zdiff zdiffstore zincrby zinter zintercard zinterstore zlexcount zmpop zmscore zpopmax
    zpopmin zrandmember zrange zrangebylex zrangebyscore zrangestore zrank zrem zremrangebylex
    zremrangebyrank zremrangebyscore zrevrange zrevrangebylex zrevrangebyscore zrevrank zscan zscore
    zunion zunionstore
"""
OF_LEVEL_3: Final = frozenset(_OF_LEVEL_3.split())
"""Commands of version 0.3, whose nodes refuse a rule with any other."""


def is_absent(name: bytes) -> bool:
    """Return whether Redis or Valkey has this command or `@category`, although IronKV may not."""
    return name in ABSENT or name.startswith(ABSENT_MODULES)
