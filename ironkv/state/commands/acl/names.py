"""Commands and categories that ACL rules may name, although IronKV does not implement them.

This lets rules that were written for Redis or Valkey, such as `-migrate`, be used unchanged. Every replica
validates a rule when it applies ACL SETUSER, so all replicas must have the same lists of names. Changing the
lists therefore requires a new *feature level*: a cluster-wide version number that is raised only when all
nodes are upgraded.
"""

from typing import Final

from ironkv.state.commands.table import TABLE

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
    ft.sugget ft.suglen ft.synadd ft.syndump ft.synupdate bf.load ironkv|refused-scripts
    ironkv|feed-count ironkv|refuse-script ironkv|allow-script
"""
ABSENT: Final = frozenset(_ABSENT.split())
"""Commands and categories of Redis 8.8 and Valkey 9.1 that the command table may lack.

Rules that were written for these servers name them, mostly to deny them. Such a rule is kept, and takes
effect if IronKV gets the command. Commands that IronKV has removed are listed, too, because old rules may
name them.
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
"""Prefixes of further such commands. While IronKV has no command with a prefix, a typo opens nothing."""


def is_absent(name: bytes, level: int) -> bool:
    """Return whether an ACL rule may use `name` (a command or `@category`) even if IronKV does not know it.

    That is true for the names in the list `ABSENT`, and for any name with the prefix of a Redis module that
    IronKV does not implement, such as `ts.`.

    `level` is the cluster's feature level. IronKV does implement some Redis modules, such as RedisBloom with
    the prefix `bf.`. Once `level` is high enough for the commands of such a module, unknown names with its
    prefix are rejected. If they were accepted, a misspelled rule such as `-bf.addd` would silently leave
    BF.ADD allowed.
    """
    if name in ABSENT:
        return True
    prefix = next(filter(name.startswith, ABSENT_MODULES), None)
    if prefix is None:
        return False
    levels = (row.level for known, row in TABLE.items() if known.startswith(prefix))
    return not any(type(each) is int and 0 < each <= level for each in levels)
