"""Reference of the commands: all those of Redis and Valkey, and how IronKV treats them."""

from typing import Final

from ironkv.state.commands import registry  # noqa: F401  (importing fills the table)
from ironkv.state.commands.command_info import documentation
from ironkv.state.commands.table import UNSUPPORTED, Command, every
from tools.docs import markdown

ABSENT: Final = {
    "MIGRATE": "nodes do not connect to other servers. Use DUMP and RESTORE, or `ironkv export`",
    "MODULE LOAD, MODULE LOADEX, MODULE UNLOAD": "modules are not supported",
    "REPLICAOF, SLAVEOF": "Raft elects the leader. Use `ironkv members` to change the nodes, or `ironkv migrate` to copy from Redis",
    "RESTORE-ASKING": "`ironkv shards` moves slots",
    "CLUSTER ADDSLOTS, CLUSTER ADDSLOTSRANGE, CLUSTER BUMPEPOCH, CLUSTER DELSLOTS, "
    "CLUSTER DELSLOTSRANGE, CLUSTER FAILOVER, CLUSTER FLUSHSLOTS, CLUSTER FORGET, CLUSTER MEET, CLUSTER REPLICATE, "
    "CLUSTER RESET, CLUSTER SAVECONFIG, CLUSTER SET-CONFIG-EPOCH, CLUSTER SETSLOT":
        "`ironkv shards` moves slots, and Raft elects the leader",
    # Redis 7.4 and later
    "BLMOVEM": "new in Redis 8.10, and not implemented yet",
    "HIMPORT": "new in Redis 8.10, and not implemented yet. Use a pipeline of HSET commands",
    "SFLUSH": "experimental in Redis 8. Use FLUSHALL",
    "SENTINEL CONFIG, SENTINEL DEBUG, SENTINEL FAILOVER, SENTINEL FLUSHCONFIG, SENTINEL INFO-CACHE, "
    "SENTINEL IS-MASTER-DOWN-BY-ADDR, SENTINEL IS-PRIMARY-DOWN-BY-ADDR, SENTINEL MONITOR, SENTINEL PENDING-SCRIPTS, "
    "SENTINEL REMOVE, SENTINEL RESET, SENTINEL SET, SENTINEL SIMULATE-FAILURE":
        "nodes answer only the Sentinel commands with which clients find the master. Raft does the failover",
    "XCFGSET, XIDMPRECORD": "new in Redis 8.6, and not implemented yet",
    "XNACK": "new in Redis 8.8, and not implemented yet",
    "ARCOUNT, ARDEL, ARDELRANGE, ARGET, ARGETRANGE, ARGREP, ARINFO, ARINSERT, ARLASTITEMS, ARLEN, ARMGET, ARMSET, ARNEXT, "
    "AROP, ARRING, ARSCAN, ARSEEK, ARSET": "arrays, a type of Redis 8.8, are not supported",
    "VADD, VCARD, VDIM, VEMB, VGETATTR, VINFO, VISMEMBER, VLINKS, VRANDMEMBER, VRANGE, VREM, VSETATTR, VSIM":
        "vector sets are not supported",
    "CF.*, CMS.*, TDIGEST.*, TOPK.*, TS.*": "these modules are not supported",
    "BACKUP": "use `ironkv backup`",
    "HOTKEYS, HOTKEYS GET, HOTKEYS HELP, HOTKEYS RESET, HOTKEYS START, HOTKEYS STOP": "the console shows the hottest keys",
    "CLUSTER MIGRATION, TRIMSLOTS": "`ironkv shards` moves slots",
    # Valkey 8 and 9
    "CLIENT IMPORT-SOURCE": "use `ironkv import`",
    "CLUSTERSCAN": "use SCAN, which covers all shards behind the proxy",
    "CLUSTER CANCELSLOTMIGRATIONS, CLUSTER GETSLOTMIGRATIONS, CLUSTER MIGRATESLOTS, CLUSTER SYNCSLOTS":
        "`ironkv shards` moves slots",
}  # fmt: skip
"""Commands of Redis 8.10 and Valkey 9.1 -> why they are absent. Entries for commands that exist are ignored."""

DIFFERING: Final = {
    "ASKING, CLUSTER COUNTKEYSINSLOT, CLUSTER GETKEYSINSLOT, CLUSTER HELP, CLUSTER INFO, CLUSTER KEYSLOT, CLUSTER LINKS, "
    "CLUSTER MYID, CLUSTER MYSHARDID, CLUSTER NODES, CLUSTER REPLICAS, CLUSTER SHARDS, CLUSTER SLAVES, CLUSTER SLOTS, "
    "CLUSTER COUNT-FAILURE-REPORTS": 'only with `on_follower_write = "redirect"`; in other modes, the reply is that of a Redis without cluster support',
    "CLUSTER SLOT-STATS": 'only with `on_follower_write = "redirect"`; reports only the number of keys, like Valkey with '
    "`cluster-slot-stats-enabled no`",
    "SENTINEL CKQUORUM, SENTINEL GET-MASTER-ADDR-BY-NAME, SENTINEL GET-PRIMARY-ADDR-BY-NAME, SENTINEL HELP, "
    "SENTINEL MASTER, SENTINEL MASTERS, SENTINEL MYID, SENTINEL PRIMARIES, SENTINEL PRIMARY, SENTINEL REPLICAS, "
    "SENTINEL SENTINELS, SENTINEL SLAVES": "every node answers like a Sentinel that monitors this cluster",
    "READONLY, READWRITE": "work in every mode of `on_follower_write`. After READONLY, a node serves reads immediately from its own "
    "data, which may be stale",
    "CLIENT TRACKING": "the node that the client is connected to sends the invalidations. With NOLOOP, a key that the client "
    "itself has changed stays tracked, so the client is still told when others change it",
    "CLIENT INFO": "without `watch`, `io-thread`, and the counters of bytes and commands",
    "CLIENT HELP, MODULE HELP": "lists the subcommands that IronKV has",
    "COMMAND DOCS": "summaries and names of arguments differ, and there is no `history`",
    "ACL SAVE": "in a cluster, writes the ACL files of all nodes, fails if one is down, and cannot run in a transaction",
    "ACL LOAD": "is refused. [Edit the ACL files, and restart the nodes](security.md#users-from-a-file) instead",
    "CONFIG GET": "only the parameters that IronKV has",
    "HGETALL, HKEYS, HVALS": "if a small hash has fields with a TTL, the order of the fields differs from Redis",
    "LSET": "an index that needs more than 32 bits is out of range, where Redis truncates it",
    "SET": "with IFEQ or a similar condition, the user also needs the ACL permission to read the key",
    "HSETEX": "also accepts NX and XX of Valkey 9, which Redis rejects",
    "DELEX": "with a condition, the user also needs the ACL permission to read the key",
    "SUBSCRIBE, PSUBSCRIBE, SSUBSCRIBE": "allowed above `maxmemory`, where Redis 8.8 replies OOM",
    "XINFO STREAM": "without the fields of Redis 8.6 and 8.8 for IDMP and XNACK",
    "GEOSEARCH, GEOSEARCHSTORE": "without BYPOLYGON of Valkey 9",
    "ACL SETUSER": "without Valkey 9.1's permissions for databases (`db=`). If a selector opens inside another selector, it "
    "replaces the outer one",
    "CLIENT KILL": "without the additional filters of Valkey 9, such as NAME and IP",
    "CLIENT LIST": "has the same fields as CLIENT INFO, and lacks the additional filters of Valkey 9, such as NAME and IP",
    "SELECT": "with shards, only database 0 exists. The same holds for clients that connect directly to a node with "
    '`on_follower_write = "redirect"`',
    "BGREWRITEAOF, BGSAVE, SAVE": "takes a snapshot, after waiting for one that is in progress. Acknowledged writes are on disk even without a snapshot. "
    "Fails while the data directory has a `dump.rdb` or append-only files of Redis",
    "CLIENT CAPA": "after `CLIENT CAPA redirect`, a node that cannot forward a write replies `REDIRECT` with the leader's address",
    "CLIENT MAINT_NOTIFICATIONS": "after a handover, the old leader sends its clients `MOVING` with the new leader's address. In `forward` mode, "
    "`MOVING` is sent only by a node that shuts down, and only if the other nodes have an `announce_host`. Only redis-py gets the message, and only if all nodes have the same port",
    "COMMANDLOG GET, COMMANDLOG LEN, COMMANDLOG RESET": "the log of large replies records only replies of 1 kB or more to commands "
    "that read or write data. Replies to blocked commands are not recorded",
    "CONFIG REWRITE": "writes the changes made by CONFIG SET to the node's settings file, and keeps the rest of the file. "
    "A node of a cluster leaves out the replicated settings",
    "CONFIG SET": "fixed parameters (`appendonly yes`, `appendfsync always` …) accept only their current value. "
    "The [settings of the cluster](configure.md#change-a-setting-while-a-node-runs) are replicated, and cannot be set in a transaction",
    "DEBUG": "DIGEST, ERROR, LOG, OBJECT, PROTOCOL, RELOAD, SET-ACTIVE-EXPIRE, SLEEP and STRINGMATCH-LEN only",
    "EVAL, EVALSHA": "the script runs only on the leader. The size and the memory of a script have [ceilings](limits.md#ceilings)",
    "DUMP": "writes RDB version 10, which Redis 7.0 and newer can restore. Unlike version 11 of Redis 7.2, it does not store sets as listpacks, nor the "
    "last activity of consumers. A hash with field TTLs is written in version 12, which needs Redis 7.4. RESTORE accepts versions up to 15 (Redis 8.10), and 80 (Valkey 9)",
    "FCALL": "like EVAL. The flag `no-cluster` has an effect only with shards, or for direct clients in `redirect` mode. "
    "`allow-cross-slot-keys` has an effect only with shards, and `allow-stale` has none",
    "FUNCTION DUMP": "writes RDB version 10, which Redis 7.0 and newer can restore. FUNCTION RESTORE accepts the same versions as RESTORE",
    "FAILOVER": "transfers the leadership to another node. A transfer that does not succeed times out by itself, and ABORT is refused",
    "FLUSHALL, FLUSHDB": "ASYNC and SYNC have the same effect: the memory is freed in the background",
    "INFO": "fields without a meaning in IronKV are missing",
    "LATENCY": "the events are command, fast-command, aof-fsync-always (the fsync of the Raft log), expire-cycle and event-loop",
    "MONITOR": "shows a request when it arrives, so the commands of a transaction appear when they are queued",
    "SLOWLOG": "the fast commands of one pipeline or log entry are timed together, and each is given an equal share of that time",
    "MEMORY MALLOC-STATS": "like a Redis without jemalloc",
    "MEMORY STATS": "only fields that apply to IronKV",
    "MEMORY USAGE": "the bytes that the key counts against `maxmemory`; SAMPLES has no effect",
    "MODULE LIST": "names the built-in `search`, `ReJSON` and `bf`",
    "OBJECT ENCODING": "for a string, reports the encoding that Redis would give the same value after a SET. Unlike in Redis, neither a change such as APPEND nor a long key name by itself makes a string `raw`",
    "OBJECT IDLETIME": "returns 0 unless an LRU policy is set, because only then is the time of access recorded",
    "OBJECT FREQ, TOUCH": "a node counts the reads of its own clients only, and the writes of all clients",
    "CLIENT NO-TOUCH": "applies only to reads. A write always counts as a use of the key",
    "PFCOUNT": "is a pure read, and does not update the count that is cached in the value",
    "PSYNC, SYNC": "sends the data as an RDB file, for `redis-cli --rdb`, but no later changes. So a Redis server cannot be a "
    "replica of IronKV",
    "PUBLISH, SPUBLISH": "reaches the subscribers of all nodes, and the reply counts all of them. In `redirect` mode, the reply counts only the subscribers of this node",
    "RANDOMKEY, SPOP, SRANDMEMBER, HRANDFIELD, ZRANDMEMBER": "the random choice differs from that of Redis",
    "ROLE": "the replication offsets are indexes of Raft log entries",
    "SCAN, HSCAN, SSCAN, ZSCAN": "the guarantees are those of Redis; cursors and order differ",
    "SCRIPT FLUSH, SCRIPT LOAD": "is replicated to all nodes, and a loaded script survives restarts",
    "SHUTDOWN": "stops the node gracefully. SAVE, NOW and FORCE have no effect. NOSAVE also aborts a running script",
    "SWAPDB": "the number of databases is fixed at 16",
    "WAIT": "counts the followers that have this connection's writes on disk. Even without WAIT, a write is acknowledged only after a majority has it. A follower treats it like a write",
    "WAITAOF": "the first number is 1 if this node has the writes on disk. A follower treats it like a write",
    "XADD": "automatic ids use the time of the cluster clock. IDMP and IDMPAUTO of Redis 8.6 are missing",
    "XREAD, XREADGROUP": "without MAXCOUNT and MAXSIZE of Redis 8.10",
}
"""Commands -> how they differ from Redis or Valkey. Modules say that in `differences` of their command_docs.json."""

HEAD: Final = """\
# Commands

This page lists all commands of Redis up to 8.10 and of Valkey up to 9.1, and says whether IronKV supports them. Of Redis's modules, IronKV has
[JSON](json-and-bloom.md), [search](../ironkv/modules/search/README.md) and [Bloom filters](json-and-bloom.md#bloom-filters). Their commands are tested against
recorded replies of Redis. Search (`FT.*`) and shards (`SHARDS`) are [experimental](upgrade.md#experimental-features).

The state *done* means that replies, errors and keyspace events are the same as in Redis 8.4, the version that IronKV reports. We test that against a
real Redis 8.8. Commands that Redis 8.8 does not have follow the documentation of Redis 8.10 or Valkey. One exception applies to all writes:
if both the arguments and the key are wrong, IronKV reports the error in the arguments.
The table shows the arguments only for commands that differ or are IronKV's own. For the others, see [Redis's reference](https://redis.io/commands/), or send COMMAND DOCS.

"""

INTERNAL: Final = ("IRONKV ", "RAFT CHALLENGE", "RAFT JOIN")
"""Beginnings of the commands that only IronKV's programs send. The page just names them."""

LONG_NOTE: Final = 60
"""Characters above which a note is printed once, and further commands with that note refer to the first."""


def _spread(groups: dict[str, str]) -> dict[str, str]:
    return {name.strip(): why for names, why in groups.items() for name in names.split(",")}


def _shown(row: Command) -> str:
    return row.name.replace("|", " ")


def text() -> str:
    """Return the page."""
    differing = _spread(DIFFERING)
    for name, docs in documentation().items():
        if "differences" in docs:
            differing[name.replace("|", " ")] = docs["differences"]
    rows = {_shown(row): row for row in every()}
    unknown = [name for name in differing if name not in rows]
    assert not unknown, f"no such commands: {unknown}"
    lines = []
    internal = []
    first_with_note: dict[str, str] = {}
    for name, row in sorted(rows.items()):
        if row.subcommands:
            continue
        if name.startswith(INTERNAL):
            internal.append(name)
            continue
        state = "IronKV's own" if name.startswith(OF_OUR_OWN) else "differs" if name in differing else "done"
        docs = documentation()[row.name]
        note = differing.get(name, docs["summary"] if state == "IronKV's own" else "")
        if len(note) > LONG_NOTE and (first := first_with_note.setdefault(note, name)) != name:
            note = f"as for {first}"
        arguments = "" if state == "done" else docs.get("syntax", "").replace("|", "\\|")
        lines.append(f"| {name}{' ' if arguments else ''}{_code(arguments)} | {state} | {note} |")
    done, differs = (sum(f"| {state} |" in line for line in lines) for state in ("done", "differs"))
    missing = absent()
    summary = (
        f"{done} commands are done, {differs} differ as described in their notes, "
        f"and {len(missing)} are [absent](#absent-commands)"
    )
    table = "| command | state | notes |\n|---|---|---|\n" + "\n".join(lines)
    parts = [
        f"{HEAD}{summary}.",
        table,
        "## Internal commands",
        "IronKV's nodes, proxies and tools send these commands to each other, and "
        "[a minor version may change them](upgrade.md#what-is-stable). COMMAND DOCS describes each one.",
        f"{', '.join(internal)}.",
        "## Absent commands",
        _by_reason(missing),
    ]
    return "\n\n".join(parts) + "\n"


def absent() -> dict[str, str]:
    """Return the commands of Redis and Valkey that IronKV lacks, each with the reason."""
    reasons = _spread(ABSENT) | {name.decode(): why for name, why in UNSUPPORTED.items()}
    present = {_shown(row) for row in every()}
    return {name: why for name, why in sorted(reasons.items()) if name not in present}


def _by_reason(reasons: dict[str, str]) -> str:
    """Return a table with one row for all commands that have the same reason."""
    names: dict[str, list[str]] = {}
    for name, why in reasons.items():
        names.setdefault(why, []).append(name)
    rows = ((markdown.escaped(", ".join(group)), why) for why, group in names.items())
    return markdown.table(("commands", "why"), rows)


def _code(arguments: str) -> str:
    return f"`{arguments}`" if arguments else ""


OF_OUR_OWN: Final = ("CHANGEFEED", "RAFT", "SHARDS")

if __name__ == "__main__":
    print(text(), end="")
