"""Reference of the commands: all those of Redis and Valkey, and how IronKV treats them."""

from __future__ import annotations

from typing import Final

from ironkv.state.commands import registry  # noqa: F401  (importing fills the table)
from ironkv.state.commands.command_info import documentation
from ironkv.state.commands.table import UNSUPPORTED, Command, Route, every
from tools.docs import markdown

ABSENT: Final = {
    "MIGRATE": "nodes do not connect to other servers: use DUMP and RESTORE, or `ironkv export`",
    "MODULE LOAD, MODULE LOADEX, MODULE UNLOAD": "modules are not supported",
    "REPLICAOF, SLAVEOF": "Raft decides the members and the leader",
    "RESTORE-ASKING": "`ironkv shards` moves slots",
    "CLUSTER ADDSLOTS, CLUSTER ADDSLOTSRANGE, CLUSTER BUMPEPOCH, CLUSTER DELSLOTS, "
    "CLUSTER DELSLOTSRANGE, CLUSTER FAILOVER, CLUSTER FLUSHSLOTS, CLUSTER FORGET, CLUSTER MEET, CLUSTER REPLICATE, "
    "CLUSTER RESET, CLUSTER SAVECONFIG, CLUSTER SET-CONFIG-EPOCH, CLUSTER SETSLOT":
        "`ironkv shards` moves slots, and Raft elects the leader",
    # Redis 7.4 and later
    "BLMOVEM": "not yet: new in Redis 8.10. Blocked clients are served when a list has an element, and EXACTLY needs several",
    "HIMPORT": "not yet: new in Redis 8.10. Use HSET, in a pipeline",
    "SFLUSH": "experimental in Redis 8: use FLUSHALL",
    "SENTINEL CONFIG, SENTINEL DEBUG, SENTINEL FAILOVER, SENTINEL FLUSHCONFIG, SENTINEL INFO-CACHE, "
    "SENTINEL IS-MASTER-DOWN-BY-ADDR, SENTINEL IS-PRIMARY-DOWN-BY-ADDR, SENTINEL MONITOR, SENTINEL PENDING-SCRIPTS, "
    "SENTINEL REMOVE, SENTINEL RESET, SENTINEL SET, SENTINEL SIMULATE-FAILURE":
        "for clients only, nodes answer like Sentinels: Raft elects the leader",
    "XCFGSET, XIDMPRECORD": "not yet: new in Redis 8.6. Each stream would need a replicated list of its producers' messages",
    "XNACK": "not yet: new in Redis 8.8. Pending messages without a consumer need another form of groups in snapshots",
    "ARCOUNT, ARDEL, ARDELRANGE, ARGET, ARGETRANGE, ARGREP, ARINFO, ARINSERT, ARLASTITEMS, ARLEN, ARMGET, ARMSET, ARNEXT, "
    "AROP, ARRING, ARSCAN, ARSEEK, ARSET": "arrays, a type of Redis 8.8, are not supported",
    "VADD, VCARD, VDIM, VEMB, VGETATTR, VINFO, VISMEMBER, VLINKS, VRANDMEMBER, VRANGE, VREM, VSETATTR, VSIM":
        "vector sets are not supported",
    "CF.*, CMS.*, TDIGEST.*, TOPK.*, TS.*": "commands of modules, which are not supported",
    "BACKUP": "`ironkv backup` does this",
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
    "CLUSTER COUNT-FAILURE-REPORTS": 'only with `on_follower_write = "redirect"`; otherwise like a Redis without cluster support',
    "CLUSTER SLOT-STATS": 'only with `on_follower_write = "redirect"`; counts keys only, like Valkey with '
    "`cluster-slot-stats-enabled no`",
    "SENTINEL CKQUORUM, SENTINEL GET-MASTER-ADDR-BY-NAME, SENTINEL GET-PRIMARY-ADDR-BY-NAME, SENTINEL HELP, "
    "SENTINEL MASTER, SENTINEL MASTERS, SENTINEL MYID, SENTINEL PRIMARIES, SENTINEL PRIMARY, SENTINEL REPLICAS, "
    "SENTINEL SENTINELS, SENTINEL SLAVES": "every node answers like a Sentinel that monitors this cluster",
    "READONLY, READWRITE": "in every mode of `on_follower_write`: after READONLY, a node serves reads at once from its own "
    "data, which may be stale",
    "CLIENT TRACKING": "keys are invalidated by the node that the client is connected to; after NOLOOP, a client still hears "
    "of later changes by others",
    "CLIENT INFO": "without `watch`, `io-thread`, and the counters of bytes and commands",
    "CLIENT HELP, MODULE HELP": "lists the subcommands that IronKV has",
    "COMMAND DOCS": "summaries and names of arguments differ, and there is no `history`",
    "CONFIG GET": "only the parameters that IronKV has",
    "HGETALL, HKEYS, HVALS": "Redis lists the fields of a small hash with deadlines in another order",
    "LSET": "an index beyond 32 bits is out of range; Redis truncates it",
    "SET": "for ACL rules, IFEQ and its kind also read the key",
    "HSETEX": "also accepts NX and XX of Valkey 9, which Redis rejects",
    "DELEX": "for ACL rules, a condition also reads the key",
    "SUBSCRIBE, PSUBSCRIBE, SSUBSCRIBE": "allowed above `maxmemory`, where Redis 8.8 replies OOM",
    "XINFO STREAM": "without the fields of Redis 8.6 and 8.8 for IDMP and XNACK",
    "GEOSEARCH, GEOSEARCHSTORE": "without BYPOLYGON of Valkey 9",
    "ACL SETUSER": "without the permissions for databases of Valkey 9.1 (`db=`); a selector that begins within another one "
    "replaces it",
    "CLIENT KILL, CLIENT LIST": "without the additional filters of Valkey 9, such as NAME and IP",
    "SELECT": 'only database 0 with shards, and with `on_follower_write = "redirect"` except through the proxy',
    "BGREWRITEAOF, BGSAVE, SAVE": "takes a snapshot, after any that is in progress; acknowledged writes are on disk anyway",
    "CLIENT CAPA": "`redirect`: a node that cannot forward a write replies `REDIRECT` with the leader's address",
    "CLIENT MAINT_NOTIFICATIONS": "a former leader sends its clients `MOVING` with the next leader's address; with `forward`, "
    "a node that stops does, if addresses are announced. redis-py needs the same port on all nodes",
    "COMMANDLOG GET, COMMANDLOG LEN, COMMANDLOG RESET": "large replies are those to reads and writes of data, from "
    "1 kB on; replies to blocked commands are not recorded",
    "CONFIG REWRITE": "writes changes by CONFIG SET to the node's file and keeps the rest of the file",
    "CONFIG SET": "fixed parameters (`appendonly yes`, `appendfsync always` …) accept only their current value; "
    "encoding limits apply to all nodes, through the log, and cannot be set in a transaction",
    "DEBUG": "DIGEST, ERROR, LOG, OBJECT, PROTOCOL, RELOAD, SET-ACTIVE-EXPIRE, SLEEP and STRINGMATCH-LEN only",
    "EVAL, EVALSHA": "runs once, on the leader; its size and its memory have [ceilings](limits.md#ceilings)",
    "DUMP": "in RDB version 10, which Redis 7.0 also restores; 7.2 writes version 11, which adds sets as listpacks and the "
    "last activity of consumers. A hash with field deadlines needs version 12, that of Redis 7.4. RESTORE accepts versions up to 15 (Redis 8.10), and 80 (Valkey 9)",
    "FCALL": "like EVAL. `no-cluster` has an effect only with shards or for direct clients in `redirect` mode, "
    "`allow-cross-slot-keys` only with shards, and `allow-stale` never",
    "FUNCTION DUMP": "in RDB version 10, which Redis 7.0 also restores; FUNCTION RESTORE accepts what RESTORE does",
    "FAILOVER": "transfers the leadership; it gives up by itself, and ABORT is refused",
    "FLUSHALL, FLUSHDB": "ASYNC and SYNC are the same: memory is freed gradually",
    "INFO": "fields without a meaning in IronKV are missing",
    "LATENCY": "events are command, fast-command, aof-fsync-always (the journal), expire-cycle and event-loop",
    "MONITOR": "shows requests when they arrive, and those of a transaction when they are queued",
    "SLOWLOG": "fast commands of one pipeline, or of one log entry, share its time equally",
    "MEMORY MALLOC-STATS": "like a Redis without jemalloc",
    "MEMORY STATS": "only fields that apply to IronKV",
    "MEMORY USAGE": "an estimate of Python's memory",
    "MODULE LIST": "names the built-in `search`, `ReJSON` and `bf`",
    "OBJECT ENCODING": "for a string, the encoding that Redis gives a newly set value: a change alone never makes it `raw`, nor does a long key",
    "OBJECT IDLETIME": "0 without an LRU policy, because the time is recorded only for these policies",
    "OBJECT FREQ, TOUCH": "each node records the reads of its own clients, and the writes of all",
    "CLIENT NO-TOUCH": "applies to reads: a write always counts as a use of the key",
    "PFCOUNT": "only reads: it does not update the cached count in the string",
    "PSYNC, SYNC": "sends the state as an RDB file, for `redis-cli --rdb`, but no changes after it: a Redis server cannot be a "
    "replica",
    "PUBLISH, SPUBLISH": "reaches and counts the subscribers of all nodes; in `redirect` mode, it counts those of this node",
    "RANDOMKEY, SPOP, SRANDMEMBER, HRANDFIELD, ZRANDMEMBER": "the random choice differs from that of Redis",
    "ROLE": "offsets are indexes of log entries",
    "SCAN, HSCAN, SSCAN, ZSCAN": "the guarantees are those of Redis; cursors and order differ",
    "SCRIPT FLUSH, SCRIPT LOAD": "apply to all nodes, through the log: a loaded script survives restarts",
    "SHUTDOWN": "stops the node gracefully; SAVE, NOW and FORCE have no effect; NOSAVE also ends a running script",
    "SWAPDB": "like Redis with 16 databases, which is a fixed number",
    "WAIT": "counts followers that have this connection's writes on disk; a write is acknowledged only after a majority has it",
    "WAITAOF": "the first number is 1 if this node's journal has the writes",
    "XADD": "automatic ids contain the time of the cluster's clock; IDMP and IDMPAUTO of Redis 8.6 are missing",
    "XREAD, XREADGROUP": "without MAXCOUNT and MAXSIZE of Redis 8.10",
}
"""Commands -> how they differ from Redis or Valkey. Modules say that in `differences` of their command_docs.json."""

HEAD: Final = """\
# Commands

All commands of Redis up to 8.10 and of Valkey up to 9.1, and their state in IronKV. Of Redis's modules, IronKV has
[JSON](../guides/json.md), search and [Bloom filters](../guides/bloom-filters.md). Their commands are compared with
recorded answers of Redis.

- State *done*: replies, errors and events equal those of Redis 8.4, the version that IronKV reports, as far as tests beside a
  real Redis 8.8 show. One exception holds for all writes: an error in the arguments comes before an error about the key.
  Commands that Redis 8.8 lacks follow the published documentation of Redis 8.10 or Valkey.
- Route *log*: the command goes through the log, and every replica applies it.
- Route *read*: the command reads the replicated state. Reads are linearizable.
- Route *node*: the queried node runs the command alone.

"""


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
    where = {Route.LOCAL: "node", Route.READ: "read", Route.WRITE: "log"}
    lines = []
    for name, row in sorted(rows.items()):
        if row.subcommands:
            continue
        state = "IronKV's own" if name.startswith(OF_OUR_OWN) else "differs" if name in differing else "done"
        docs = documentation()[row.name]
        note = differing.get(name, docs["summary"] if state == "IronKV's own" else "")
        arguments = docs.get("syntax", "").replace("|", "\\|")
        lines.append(
            f"| {name}{' ' if arguments else ''}{_code(arguments)} | {state} | {where[row.route]} | {note} |"
        )
    done, differs = (sum(f"| {state} |" in line for line in lines) for state in ("done", "differs"))
    missing = absent()
    summary = (
        f"{done} commands are done, {differs} differ as their notes say, "
        f"and {len(missing)} are [absent](#absent-commands)"
    )
    table = "| command | state | route | notes |\n|---|---|---|---|\n" + "\n".join(lines)
    return f"{HEAD}{summary}.\n\n{table}\n\n## Absent commands\n\n{_by_reason(missing)}\n"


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


OF_OUR_OWN: Final = ("CHANGEFEED", "IRONKV", "RAFT", "SHARDS")

if __name__ == "__main__":
    print(text(), end="")
