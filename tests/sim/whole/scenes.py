"""Scenes: several connections that act together, beside the clients of `clients`.

Random clients seldom meet: one must block on a follower, and another must delete its user before a third
one pushes. A scene arranges such a meeting with ordinary commands, and the storm may interrupt it anywhere.
No scene may cause an internal error, make replicas differ, or change what the other clients see.
Requests above the limits of work or memory write the key `never`, which must not exist at the end.
"""

import re
from typing import TYPE_CHECKING, Final

from tests.sim.whole import troubles
from tests.sim.whole.bystanders import WITH_KEYS, WITHOUT_KEYS, Actor

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster

STAGES: Final = 4
"""Number of scenes that run at the same time."""
BACKLOG_MAX: Final = 100
"""Batches that may wait on a leader when a scene begins.

Actors do not wait for replies. With one command in each entry, they send more than a cluster can commit, and
the queue would grow until every client times out.
"""
TIGHT_SETTINGS: Final = {"limits.max_write_work_ms": 1}
TIGHT_CONSTANTS: Final = {"features.memory.headroom.MARGIN_MIN": 3_000}
TIGHT_MACHINE_BYTES: Final = 4 << 20
"""Free memory of the machines in runs with tight limits."""
REFUSALS: Final = ("OOM", "Script killed", "read aborted", "write aborted", "BUSY", "LIMITED")
"""Parts of the errors that scenes may cause for other clients. Nothing was done."""

_CALL: Final = 'EVAL "return redis.call(unpack(ARGV))" 0'
_LONG: Final = "\"for i = 1, 20 do redis.call('GET', KEYS[1]) end return redis.call(unpack(ARGV))\" 1 @a"
_LIBRARY: Final = (
    "FUNCTION LOAD REPLACE \"#!lua name=scenes\n redis.register_function('long', function(keys) "
    "for i = 1, 20 do redis.call('GET', keys[1]) end end)\""
)
_USER: Final = "ACL SETUSER @user reset on >secret ~own:* &news +@all"
_AUTH: Final = "AUTH @user secret"
_GROUP: Final = "DEL @x; XGROUP CREATE @x g $ MKSTREAM"
_READ: Final = "XREADGROUP GROUP g c BLOCK 400"

SCENES: Final = (
    # pipelines
    "A: 9*SET @a 1 | A: 9*set @a 2 EX 100 | A: 9*SET @a 3 NX | A: 9*GET @a | A: 9*INCR @n & A: 9*GET @n",
    "A: 9*PUBLISH news 1 | A: 9*PUBLISH news | A: 9*SET @a | A: 9*SET @a 1 EX x | A: 9*APPEND @a x; | "
    "A: 9*DEL @none | A: 9*SADD @t 1 | A: 9*SADD @t 1; | A: 9*LLEN @l | A: 9*BLPOP @l 0.01",
    "A: SET @a 1 & A: SET @a 2 & A: INCR @a & A: GET @a & A: 9*PUBLISH news 1 | A: SET @a 1 NX | "
    "A: INCR @a x",
    "A: HELLO 3; CLIENT TRACKING ON | A: 9*GET @a | B: SET @a 1 PX 30 | A: 9*GET @a | | A: GET @a | "
    "A: 9*SET @a 1",
    "A: SET @a 1 PX 1; SET @b 1 PX 25 | B: GET @a; GET @b & C: GET @b | C: MGET @a @b & C: !end | "
    f"B: {_CALL} GET @b; MULTI; GET @b; EXEC",
    f"A: SET @a 1 PX 20 | A: SET @b 1; GET @a; MULTI; GET @a; EXEC | C: EVAL_RO {_LONG} GET @a | C: GET @a",
    # blocked clients
    "A: DEL @l; BLPOP @l 1 & B: BLPOP @l 1 & C: BRPOP @l @m 1 | D: RPUSH @l a | D: RPUSH @l b c d |",
    "A: DEL @l; CLIENT ID | A: BLPOP @l 0; PING | B: CLIENT UNBLOCK <A> | A: BLPOP @l 0 | "
    "B: CLIENT UNBLOCK <A> ERROR | A: BLPOP @l 0 | B: CLIENT KILL ID <A>",
    "A: DEL @l; CLIENT ID | A: BLPOP @l 0 | C: RPUSH @l a & B: CLIENT UNBLOCK <A> | A: BLPOP @l 0 | "
    "C: RPUSH @l a & A: !gone",
    "C: RPUSH @l a & A: BLPOP @l 0.001 & A: !end | B: DEL @l; BLPOP @l 0.02 | C: RPUSH @l a; DEL @l | |",
    "A: DEL @l @m; BLMOVE @l @m LEFT LEFT 1 | B: BLMOVE @m @l LEFT LEFT 1 | C: SET @m x; RPUSH @l a | "
    "C: DEL @m; RPUSH @m a | B: BLMPOP 1 2 @l @m LEFT COUNT 2 & A: BLMOVE @l @m LEFT LEFT 1 | "
    "D: RPUSH @l a b",
    f"A: DEL @l; BLPOP @l 1 | C: MULTI; RPUSH @l a; SELECT 5; RPUSH @l b; EXEC | A: BLPOP @l 1 | "
    f"D: EVAL {_LONG} RPUSH @l a & B: BLPOP @l 0.1 | |",
    "A: SELECT 5; DEL @l; BLPOP @l 1 | C: SELECT 6; RPUSH @l a; SWAPDB 5 6 | A: BLPOP @l 0.2 | "
    f"C: {_CALL} SWAPDB 5 6 |",
    "A: DEL @z; BZPOPMIN @z 1 & B: BZMPOP 1 1 @z MAX | C: RPUSH @z a | C: DEL @z; ZADD @y 1 a 2 b; "
    "ZUNIONSTORE @z 1 @y |",
    "A: DEL @l; BLPOP @l 1 | B: CLIENT PAUSE 60 WRITE & C: RPUSH @l a & D: BLPOP @l 0.02 | D: !gone | |",
    "A: DEL @l; BLPOP @l 0.5; SET @a 1 | C: !transfer | | C: RPUSH @l a | |",
    "A: DEL @l; BLPOP @l 0.5 | A: !flap | A: PING | C: RPUSH @l a & C: !isolate | | |",
    f"C: {_GROUP} | A: {_READ} STREAMS @x > & B: XREAD BLOCK 400 STREAMS @x $ & "
    f"D: {_READ} NOACK STREAMS @x > | "
    "C: XADD @x * a 1 | C: XADD @x * a 2; DEL @x |",
    f"C: {_GROUP}; XADD @x * a 1 | A: {_READ} STREAMS @x >; {_READ} CLAIM 20 STREAMS @x > | | "
    f"B: {_READ} CLAIM 500 STREAMS @x > | C: XGROUP SETID @x g 0 | A: {_READ} STREAMS @x > | C: SET @x 1",
    f"C: {_GROUP} | A: {_READ} STREAMS @x > & B: XREAD BLOCK 400 STREAMS @x + | C: PEXPIRE @x 5 | | "
    f"C: {_GROUP}; XADD @x * a 1; XGROUP DESTROY @x g |",
    f"A: SELECT 5; {_GROUP}; {_READ} STREAMS @x > | "
    "C: EVAL \"redis.call('SELECT', 5) return redis.call('FLUSHDB')\" 0 |",
    "A: SET @a 1; XREAD BLOCK 50 STREAMS @w $; GET @a | "
    "C: XADD @w MAXLEN 2 * a 1 & B: XREAD BLOCK 50 STREAMS @w $",
    # replicas that acknowledge
    "C: CLIENT ID | C: SET @a 1; WAIT 9 20; WAIT 2 0 | C: SET @a 2; WAITAOF 1 9 0 | D: CLIENT UNBLOCK <C> | "
    "C: WAIT 9 0 | D: CLIENT UNBLOCK <C> ERROR | C: WAIT 9 0 | D: !transfer |",
    "A: SET @a 1; WAIT 2 100; WAITAOF 1 2 100; MULTI; WAIT 9 0; EXEC | A: WAIT 9 0 | A: !end",
    # transactions
    "A: WATCH @a @b | B: SET @a 1 | A: MULTI; INCR @a; EXEC | A: WATCH @a | A: UNWATCH; WATCH @b | "
    "A: MULTI; EXEC",
    "C: SET @a 1 & D: WATCH @a @b & C: MULTI; SET @b 1; MSET @a 1 @b 2; EXEC & "
    "D: WATCH @b; MULTI; GET @b; EXEC & "
    f"C: {_CALL} SET @a 2 & D: WATCH @a; MULTI; SET @a 3; EXEC",
    "A: WATCH @a | C: MULTI; SET @n 1; SELECT 5; DEL @a; EXEC; SWAPDB 5 6; SORT @l STORE @m & "
    "A: MULTI; GET @a; EXEC | A: SELECT 5; WATCH @a @l | C: SET @a 1; SWAPDB 5 6 | A: MULTI; SET @a 1; EXEC",
    f"A: WATCH @a | C: SCRIPT LOAD 'return 1'; {_CALL} SET @n 1; SET @b 1 & A: MULTI; GET @a; EXEC | "
    f"A: WATCH @a | C: EVAL {_LONG} SET @a 1 & A: MULTI; GET @a; EXEC |",
    "A: WATCH @a | A: !flap | A: MULTI; SET @a 1; EXEC | A: WATCH @a | C: !transfer | | "
    "A: MULTI; SET @a 1; EXEC",
    "A: MULTI; SET @a <large>; CLIENT ID; GET @a; SELECT 5; PUBLISH news 1; EXEC | "
    "A: MULTI; GET @a; DEL @a; EXEC",
    "A: MULTI; SET @a 1; SET @a; EXEC; MULTI; SET @a 1 EX x; NOPE; EXEC | A: MULTI; CLIENT REPLY OFF; "
    "BLPOP @none 0; EXEC | A: CLIENT REPLY ON; MULTI; CONFIG SET set-max-intset-entries 9; FAILOVER ABORT; "
    "EXEC",
    f"A: MULTI; EVAL_RO {_LONG} GET @a; GET @a; PING; EXEC | A: MULTI; SELECT 5; {_CALL} INCR @n; "
    f"CLIENT ID; LRANGE @l 0 -1; SELECT 0; EVAL {_LONG} INCR @n; EXEC |",
    # forwarding
    "A: SET @a 1; GET @a; CLIENT ID; INCR @n; NOPE; SCRIPT LOAD 'return 2'; PING & A: !flap | A: INCR @n",
    "A: SET @a 1; GET @a & C: !transfer & A: INCR @n; GET @n | A: MULTI; INCR @n; EXEC | A: INCR @n | |",
    "A: INCR @n | C: !isolate & A: INCR @n; GET @n & B: MULTI; INCR @n; EXEC | | | | | | | | A: GET @n",
    f"C: !isolate & A: WATCH @a & B: {_CALL} GET @a & C: INCR @n; GET @n; PING & D: GET @n | | | | | | | |",
    "C: INCR @n & C: !transfer & C: INCR @n; GET @n & D: MULTI; INCR @n; EXEC; PING | C: INCR @n | |",
    "A: !slow & A: SET @a <large>; GET @a; GET @a; DEL @a | | A: !flap | A: !end",
    "A: CLIENT ID | A: SET @a 1; WATCH @a | A: SET @a <large>; GET @a & B: CLIENT KILL ID <A> | C: DEL @a",
    "A: HELLO 3; CLIENT TRACKING ON | A: SET @a 1; GET @a; MULTI; GET @b; SET @b 1; EXEC | "
    f"A: MULTI; {_CALL} GET @a; GET @b; EXEC | B: SET @a 2; DEL @b | "
    f"A: MULTI; EVAL_RO {_LONG} GET @a; EXEC |",
    "A: CONFIG SET hash-max-listpack-entries 3; CONFIG SET hash-max-listpack-entries x; "
    "ACL SETUSER @user nonsense; RAFT SNAPSHOT; RAFT MEMBERS; RAFT PROMOTE nobody; RAFT REMOVE nobody |",
    "C: CLIENT PAUSE 150 WRITE & A: GET @a; INCR @n; INCR @n & B: WATCH @a; MULTI; INCR @n; EXEC | "
    "C: !transfer | | | |",
    "A: MULTI; SELECT 5; CLIENT ID; SET @a <large>; GET @a; DEL @a; EXEC | "
    "A: MULTI; SET @a 1; ACL SETUSER @user on; "
    "ACL SETUSER @user nonsense; EXEC | A: WATCH @a | B: SET @a 1 | A: MULTI; PING; EXEC",
    # users
    f"C: {_USER} | A: {_AUTH} | A: DEL @l; BLPOP @l 1 | C: ACL SETUSER @user -blpop | C: RPUSH @l a |",
    f"C: {_USER} | A: {_AUTH} | A: DEL @l; BLPOP @l 1 | C: ACL DELUSER @user | C: RPUSH @l a",
    f"C: {_USER} | A: {_AUTH} | A: NOPE; GET; SET @a 1; ACL DELUSER @user; GET @a |",
    f"C: {_USER} | A: {_AUTH}; MULTI; SET @a 1; GET @b; PUBLISH news 1 | C: ACL SETUSER @user resetkeys | "
    "A: EXEC",
    f"C: {_USER} | A: {_AUTH}; SUBSCRIBE news & B: {_AUTH}; PSUBSCRIBE news | C: ACL SETUSER @user -get | "
    "C: ACL SETUSER @user resetchannels |",
    f"C: {_USER} | A: {_AUTH}; {_CALL} GET @a; {_CALL} GET other; AUTH default x; GET other; INCR @n | "
    f"A: {_AUTH}; INCR @n; MULTI; AUTH @user wrong; GET other; EXEC; RESET; INCR @n | C: ACL LOG",
    f"A: SCRIPT DEBUG YES; {_CALL} SET never 1; GET @a; SCRIPT DEBUG NO; {_CALL} GET @a | X: PING; GET @a",
    # scripts that take long
    f"C: EVAL {_LONG} GET @a & D: GET @a; MULTI; GET @a; EXEC | "
    "D: FUNCTION KILL; FUNCTION STATS; SCRIPT KILL; SCRIPT KILL & A: INCR @n |",
    f"C: {_LIBRARY} | A: FCALL long 1 @a & B: FUNCTION STATS | B: SCRIPT KILL; FUNCTION STATS; FUNCTION KILL",
    f"C: EVAL {_LONG} INCR @n & D: SCRIPT KILL & A: EVAL {_LONG} INCR @n & C: !transfer | "
    "D: PING & D: !gone |",
    f"A: 4*EVAL_RO {_LONG} GET @a & B: 4*EVAL_RO {_LONG} NOPE; LRANGE @l 0 -1; MULTI; LRANGE @l 0 -1; "
    "EXEC | |",
    f"A: MONITOR | B: {_CALL} GET @a; MULTI; {_CALL} NOPE; EXEC; AUTH x; {_CALL} PING | B: 9*GET @a | "
    "A: QUIT",
    # notifications, tracking and limits of clients
    "B: CONFIG SET notify-keyspace-events KEA & C: CONFIG SET notify-keyspace-events Eg$x | "
    "A: PSUBSCRIBE __key* & "
    "D: HELLO 3; PSUBSCRIBE __key* | D: SET @a 1 PX 5; GET @none; RPUSH @l a; DEL @l | B: SET @b 1 PX 5 | |",
    "B: CLIENT ID; SUBSCRIBE __redis__:invalidate | A: CLIENT TRACKING ON REDIRECT <B>; GET @a; GET @b | "
    "C: SET @a 1 | B: !gone | C: SET @b 1 | A: HELLO 3; GET @a | C: SET @a 2 | A: CLIENT TRACKINGINFO",
    "A: HELLO 3; CLIENT TRACKING ON BCAST PREFIX @ & B: HELLO 3; CLIENT TRACKING ON BCAST PREFIX @ NOLOOP | "
    "B: SET @a 1; MULTI; SET @b 1; EXEC | C: SWAPDB 5 6 | A: CLIENT TRACKING OFF | B: SET @a 2",
    "A: HELLO 3; SUBSCRIBE news news; SSUBSCRIBE news & B: SUBSCRIBE news; SUBSCRIBE news | "
    f"A: MULTI; PUBLISH news 1; SET @a 1; EXEC; PUBLISH news 2; {_CALL} SPUBLISH news 3 | "
    "C: SPUBLISH other 1 | C: SET @a 1; PUBLISH news 4; MULTI; PUBLISH news 5; EXEC | C: PUBLISH news 6",
    "B: CLIENT PAUSE 50 ALL & A: GET @a; SET @a 1 & A: !end | "
    "B: CLIENT PAUSE 50 WRITE; MULTI; SET @a 1; EXEC & "
    "A: CLIENT UNPAUSE |",
    "A: CONFIG SET tracking-table-max-keys 2; HELLO 3; CLIENT TRACKING ON OPTIN; MULTI; CLIENT CACHING YES; "
    "MGET @a @b @n @l; EXEC | A: CLIENT TRACKING OFF; MULTI; CLIENT TRACKING ON NOLOOP; GET @a; EXEC | "
    "A: SET @a 1 PX 900; SET @b 1 PX 900; MGET @a @b @n @m | A: SET @a 2 | "
    "A: CONFIG SET tracking-table-max-keys 0",
    "A: CONFIG SET client-output-buffer-limit 'pubsub 9000 300 0'; SUBSCRIBE @c | A: !slow | "
    "B: PUBLISH @c 1 | "
    "B: PUBLISH @c <large> | B: 9*PUBLISH @c <large> | |",
    "A: CLIENT NO-TOUCH ON; SELECT 3; GET @a; SELECT 7 | A: GET @a | A: SELECT 8 | A: SET @a 1 & A: DEL @a | "
    "A: CONFIG SET slowlog-log-slower-than 0 | A: GET @a | A: SET @a 1 | "
    "A: CONFIG SET slowlog-log-slower-than 1",
    "A: HSETEX @h PX 30 FIELDS 2 f v g w; WATCH @h @none | B: HPEXPIRE @h 5 FIELDS 1 f | | "
    "A: MULTI; GET @a; EXEC | "
    "A: SET @a 1 PX 10; WATCH @a; MULTI; SET @b 1 | | A: EXEC",
    "A: SCRIPT DEBUG YES | A: EVAL 'return 1' 0 | A: SCRIPT DEBUG NO | "
    "A: EVAL '#!lua flags=no-writes\\n return 1' 0",
    "A: READONLY; GET @a; SET @a 1; READWRITE; GET @a; CLIENT CAPA redirect; SET @a 1; QUIT",
    "A: !slow & A: 9*ECHO <large> & A: PING & A: !raw *1\\r\\n$x\\r\\n | | |",
)
"""Scenes: `|` stands for a pause, `&` for none, and `;` separates the requests of a pipeline.

A and B are connections to one node, C and D to the leader, and X comes from another machine. `<A>` is A's
last CLIENT ID, `@` the prefix of the stage's names, and `9*` repeats a request. For `!` see `Stage._play`.
"""

_ENTRY: Final = "XADD @x * a <large>"
_READERS: Final = " & ".join(f"{role}: XREAD BLOCK 400 STREAMS @x $" for role in "ABD")
_WAIT: Final = " |" * 20

LATER_SCENES: Final = (
    # a leader that is deposed with requests in flight
    "C: !isolate & C: INCR @n; MULTI; INCR @n; GET @n; EXEC; GET @n & "
    f"D: HELLO 3; CLIENT TRACKING ON; INCR @n; GET @n; PING; WATCH @n; MULTI; INCR @n; EXEC {_WAIT} "
    "C: INCR @n | |",
    "A: INCR @n & B: WATCH @a | C: CLIENT PAUSE 100 WRITE & A: GET @a; INCR @n; INCR @n & "
    f"B: MULTI; INCR @n; EXEC | C: !transfer {_WAIT}",
    f"A: INCR @n | A: MULTI; INCR @n; EXEC & B: SET @a <large>; GET @a; DEL @a & A: !flap {_WAIT}",
    f"C: ACL SETUSER @user reset on >secret +config | C: {_AUTH} | "
    f"C: !isolate & C: CONFIG SET set-max-intset-entries 8 {_WAIT}",
    # large entries for several readers
    f"C: DEL @x | {_READERS} | A: !slow & C: {_ENTRY} | | B: XREAD BLOCK 50 STREAMS @x $ | C: {_ENTRY} | | "
    "C: DEL @x",
    "A: MULTI; EVAL 'return ARGV[1]' 0 <large>; EXEC; 4*EVAL 'return ARGV[1]' 0 <large> | |",
)
"""Scenes that the seeds in `seeds.UNATTENDED` do not have."""

_FILL: Final = "SADD @s " + " ".join(map(str, range(60)))
_UNION: Final = "SUNIONSTORE @d" + " @s" * 20
_ABOVE: Final = " @s" * 150
_LONG_NAME: Final = f"XGROUP CREATE @named {'n' * 1025} 0 MKSTREAM"

COSTLY: Final = (
    f"A: {_FILL}; SUNIONSTORE never {_ABOVE}; SUNION {_ABOVE} | A: SUNIONSTORE never {_ABOVE} | "
    f"A: SUNION {_ABOVE}",
    f"A: MULTI; {_FILL}; SET never 1; 12*{_UNION}; EXEC | A: MULTI; 12*SUNION{' @s' * 20}; EXEC",
    f"A: {_FILL}; 12*{_UNION}; SCARD @d; SUNION @s @d & B: 3*{_UNION}; MULTI; SUNION @s @d; EXEC | |",
    f"A: {_FILL} | A: EVAL \"redis.call('SADD', KEYS[2], unpack(ARGV)) redis.call('SET', 'never', 1) "
    f"redis.call('SUNIONSTORE', unpack(KEYS))\" {len(_ABOVE.split()) + 1} @d {_ABOVE} "
    + _FILL.removeprefix("SADD @s "),
    f"A: {_FILL}; {_CALL} SUNION {_ABOVE}; RENAME @s @t; {_UNION}; SMEMBERS @t; LREM @l 0 a |",
    "A: SETRANGE never 9000000 x; SETBIT never 40000000 1 | "
    "A: MULTI; SET never 1; SETRANGE @p 1900000 x; EXEC",
    f"A: {_CALL} SETRANGE never 1900000 x | A: SETRANGE never 1900000 x; GET never",
    "A: SETRANGE @p 2500 x; SETRANGE @q 3000 x; DEL @p @q & B: SETRANGE @r 3500 x; DEL @r | "
    f"A: WATCH @p; MULTI; SETRANGE @p 3300 x; GET @p; DEL @p; EXEC; {_CALL} SETRANGE @p 3300 x; DEL @p |",
    "A: 9*SET @a <large> | A: MULTI; 3*APPEND @a x; GET @a; DEL @a; EXEC",
    f"A: PSUBSCRIBE {'[a]' * 30} | B: KEYS *; MULTI; KEYS *; EXEC; SET @a 1; KEYS *",
    f"A: SET @a 1; {_LONG_NAME}; {_CALL} {_LONG_NAME} & B: MULTI; DEL @named; {_LONG_NAME}; EXEC |",
)
"""Scenes for runs with tight limits."""


class Stage:
    """A sequence of scenes, with a connection for each role."""

    def __init__(self, cluster: Cluster, number: int) -> None:
        self._cluster = cluster
        self._prefix = f"own:{number}:"
        self._chance = chance = cluster.knobs.chance(f"stage {number}")
        self._actors = {role: Actor(cluster, f"actor {number}{role}", chance) for role in "ABCDX"}
        for role, actor in self._actors.items():  # limits of rates count by address
            actor.host = "192.0.2.1" if role == "X" else f"127.0.2.{number}"
        self._pause_ms = chance.choice((5, 15, 40))
        self._steps: list[str] = []
        self._node = cluster.computers[cluster.names[0]]
        """Node of A and B."""

    def go_on(self) -> None:
        """Play the steps up to the next pause, without waiting for replies."""
        cluster = self._cluster
        chance = self._chance
        if any(actor.has_escaped for actor in self._actors.values()):
            self._steps = []
        if not self._steps:
            for actor in self._actors.values():
                actor.hang_up()
            if cluster.world.now > cluster.calm_from + 1500:
                return
            if (cluster.leaders() or chance.random() < 0.1) and not self._has_backlog():
                self._begin()
        for step in self._steps.pop(0).split(" & ") if self._steps else ():
            if step.strip():
                self._play(step.strip()[0], step.strip()[2:].strip())
        cluster.world.after(chance.expovariate(1 / self._pause_ms), self.go_on)

    def _has_backlog(self) -> bool:
        leaders = (leader.process for leader in self._cluster.leaders())
        return any(len(each.group.proposals.closed) > BACKLOG_MAX for each in leaders if each is not None)

    def _begin(self) -> None:
        cluster = self._cluster
        chance = self._chance
        running = [each for each in cluster.computers.values() if each.process is not None]
        self._node = chance.choice([*running, *cluster.leaders()] or [self._node])
        if cluster.is_tight and chance.random() < 0.25:
            self._steps = chance.choice(COSTLY).split("|")
        elif chance.random() < 0.2:
            self._steps = [f"A: {step}" for step in chance.choice(WITHOUT_KEYS + WITH_KEYS).split("|")]
        else:
            self._steps = chance.choice(SCENES + LATER_SCENES * 2 * cluster.is_attended).split("|")

    def _play(self, role: str, step: str) -> None:
        """Send a pipeline, or cause a fault. Faults happen only in the storm, and not in each scene."""
        cluster = self._cluster
        actor = self._actors[role]
        if actor.computer is None:
            actor.connect([*cluster.leaders(), self._node][0] if role in "CD" else self._node)
        computer = actor.computer
        if computer is None:
            actor.play(step)  # it sends nothing, but an AUTH that was left out must end the scene
            return
        if step == "!gone":
            actor.hang_up()
        elif step not in ("!transfer", "!flap", "!isolate"):
            step = re.sub(r"<([A-D])>", lambda found: self._actors[found[1]].last_number, step)
            actor.play(re.sub(r"(?<![-+])@", self._prefix, step))
        elif cluster.stormy and self._chance.random() < 0.5:
            cluster.tell(f"{actor.name}: {step}")
            if step == "!transfer":
                actor.play("RAFT TRANSFER")
            elif step == "!flap":
                for leader in cluster.leaders():
                    cluster.streams.break_between(computer, leader)
            else:
                troubles.isolate(cluster, computer, self._chance.choice((50, 700)))
