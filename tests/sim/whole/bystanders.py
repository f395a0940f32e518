"""Bystanders: clients that use the rest of the server while the clients of the serial oracle work.

They monitor, subscribe, track, pause, kill, change settings and users, exceed limits and break the protocol.
None of this may change what the other clients see, which the oracle checks. Their own keys begin with `own:`.
A restricted user also tries to write another key, and the oracle would find that write in the log.
"""

import random
import re
import shlex
from functools import cache
from typing import TYPE_CHECKING, Final

from ironkv.features.health.exchange import GatheredFacts
from ironkv.state.commands.table import command_named
from ironkv.storage.snapshots.store import KEY
from ironkv.web.findings import verdict_of
from tests.sim.checks import must
from tests.sim.whole.callers import Caller, Wire, encode

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster
    from tests.sim.whole.serial_clients import SerialClients

BYSTANDERS: Final = 3
UNKNOWN_ON_PURPOSE: Final = "NOPE"
_CALL: Final = 'EVAL "return redis.call(unpack(ARGV))" 0'
_USER: Final = "ACL SETUSER guest reset on >secret ~own:* %R~s* &news +@all -flushall -flushdb -swapdb"
AS_GUEST: Final = "ECHO auth; AUTH guest secret"
"""The ECHO tells the reply to AUTH from a late one to the step before."""
_GUEST: Final = f"{_USER} | {AS_GUEST}"
_CONFINING: Final = {AS_GUEST: b"auth\r\n+OK\r\n", "SELECT 5": b"+OK\r\n"}
"""Steps that keep the following ones from the keys of the other clients, with the replies that confirm it."""

SETTINGS: Final = (
    "busy-reply-threshold 3", "notify-keyspace-events KEA", "notify-keyspace-events Kgxmn",
    'notify-keyspace-events ""',
    "slowlog-log-slower-than 0", "slowlog-log-slower-than 1", "latency-monitor-threshold 1", "timeout 1",
    "commandlog-request-larger-than 40 commandlog-reply-larger-than 10", "tracking-table-max-keys 2",
    'client-output-buffer-limit "pubsub 2000 300 0"', 'client-output-buffer-limit "normal 20000 0 0"',
    "maxmemory-clients 200000", "acllog-max-len 2", "tcp-keepalive 10", "client-query-buffer-limit 1mb",
    "limits.rate_limit_address_bytes 1000000 limits.rate_limit_address_commands 100000",
    "limits.rate_limit_user_bytes 10000000 limits.rate_limit_user_commands 100000",
)  # fmt: skip

WITHOUT_KEYS: Final = (
    "MONITOR | | | PING; GET s1 | | RESET",
    "MONITOR | !slow | | |",
    "SUBSCRIBE news other | PSUBSCRIBE * n* | GET s1; PING; NOPE; EXEC | | UNSUBSCRIBE; PUNSUBSCRIBE; PING",
    "HELLO 3; SUBSCRIBE news; PSUBSCRIBE __key*; SSUBSCRIBE news | PUBLISH news 1; SPUBLISH news 2; "
    "GET s1 | | RESET",
    "SSUBSCRIBE news | | SUNSUBSCRIBE news other; SUBSCRIBE news; QUIT; PING",
    "PSUBSCRIBE * | !slow | | | | PUNSUBSCRIBE * x",
    "HELLO 3 | !slow | 9*ECHO <large>; SUBSCRIBE news | ECHO <large> | UNSUBSCRIBE; ECHO <large> | "
    "PSUBSCRIBE n* |",
    "PUBLISH news 1; SPUBLISH news 2; PUBSUB CHANNELS; PUBSUB NUMSUB news; PUBSUB NUMPAT | "
    f"{_CALL} PUBLISH news 3",
    f"PUBSUB SHARDCHANNELS n*; PUBSUB SHARDNUMSUB news | {_CALL} SPUBLISH news 4; {_CALL} INFO clients",
    "MULTI; PUBLISH news 5; SSUBSCRIBE news; SUBSCRIBE news; EXEC | PING",
    "HELLO 3; CLIENT TRACKING ON BCAST PREFIX s PREFIX l NOLOOP | | CLIENT TRACKINGINFO | "
    "CLIENT TRACKING OFF",
    "HELLO 3; CLIENT TRACKING ON OPTIN | CLIENT CACHING YES; GET s1; GET s2 | CLIENT CACHING YES; "
    "MULTI; GET n1; EXEC |",
    "HELLO 3; CLIENT TRACKING ON OPTOUT | CLIENT CACHING NO; GET s1; HGETALL h1; MGET s2 n1 n2 | | "
    "CLIENT GETREDIR",
    "CLIENT TRACKING ON REDIRECT <id> | MGET s1 s2 n1 l1 mark | | GET mark |",
    "SUBSCRIBE __redis__:invalidate | | | |",
    "HELLO 3; CLIENT MAINT_NOTIFICATIONS ON; CLIENT CAPA redirect; CLIENT NO-TOUCH ON | GET s1; "
    "DEL own:none |",
    "CLIENT PAUSE 40 WRITE | PUBLISH news 6; GET s1; PFCOUNT own:none | CLIENT UNPAUSE",
    "CLIENT PAUSE 20 ALL; CLIENT PAUSE 30 WRITE | PING; CLIENT LIST",
    "CLIENT KILL ID <id> | CLIENT KILL TYPE pubsub; CLIENT KILL USER guest | CLIENT KILL ID <id> SKIPME no",
    "CLIENT UNBLOCK <id>; CLIENT UNBLOCK <id> ERROR; CLIENT UNBLOCK <id> | CLIENT LIST; "
    "CLIENT INFO; INFO clients keyspace",
    "SCRIPT KILL; FUNCTION KILL; FUNCTION STATS | SCRIPT KILL; INFO clients | FUNCTION KILL | SCRIPT KILL",
    "SLOWLOG GET; LATENCY LATEST; COMMANDLOG GET 3 large-reply; ACL LOG; MEMORY STATS | "
    "CONFIG RESETSTAT; ROLE",
    "CONFIG SET <setting> | CONFIG SET <setting> | CONFIG SET <setting>",
    "CONFIG SET <setting> | CONFIG SET <setting> | CONFIG SET <setting>",
    "CONFIG SET limits.rate_limit_address_bytes 1000000 | ECHO <large> | PING; PING; GET s1 | PING",
    "!slow | ECHO <large>; GET s1; ECHO <large> | PING; PING | !end",
    "PING; !raw *1\\r\\n$x\\r\\n | PING",
    "GET s1; !raw PING\\r\\n | !raw GET\\x20s1\\r\\nGET\\x20s2\\r\\n | !raw *2\\r\\n$3\\r\\nGET\\r\\n | !end",
    "MULTI; MULTI; WATCH s1; GET s1; CLIENT ID; DISCARD; DISCARD; EXEC | MULTI; GET s1; RESET | "
    "MULTI; SAVE; EXEC",
    "WATCH s1 mark | | MULTI; GET s1; EXEC | WATCH s2; WATCH n1 | UNWATCH | WATCH s1 | RESET",
    "XREAD BLOCK 0 STREAMS x1 $ | | PING",
    "!console GET s1 | !console DEL own:none | !console INFO clients | "
    "!sample; !health | GET s1; MGET s1 s2 | !sample; !health | PING",
    "AUTH guest wrong; AUTH nobody x; HELLO 3 AUTH guest wrong | ACL WHOAMI; ACL USERS",
    f"{_GUEST} | GET s1; GET s2; GET s1; GET s2 | SET s1 x; GET l1; FLUSHALL; PUBLISH other x; "
    f"{_CALL} SET s1 x | ACL LOG",
    f"{_GUEST} | MULTI; GET s1; SET s1 x; EXEC | SUBSCRIBE news | SUBSCRIBE other | | |",
    f"{_GUEST} | MULTI; GET s1; PUBLISH news 7 | | | EXEC",
    "ACL SETUSER guest resetchannels -get -blpop | ACL SETUSER guest resetkeys | ACL DELUSER guest",
    "MULTI; ACL SETUSER guest -set; ACL LIST; EXEC | ACL SETUSER guest off",
)
"""Episodes: `;` separates the requests of a pipeline, and `|` stands for a pause. For `!` see `_do`."""

WITH_KEYS: Final = (
    "CLIENT REPLY OFF; SET own:a 1; GET own:a; NOPE | INCR own:a; CLIENT REPLY ON | "
    "CLIENT REPLY SKIP; INCR own:a; PING",
    "SET own:a 1; WAIT 1 50; WAITAOF 1 1 50; PUBLISH news 8; HELLO 3 | SET own:a 2; "
    "CLIENT REPLY SKIP; SET own:a 3; QUIT",
    "SET own:big <large>; GET own:big; GET own:big | !slow | MGET own:big own:big; DEL own:big | GET own:big",
    "BLPOP own:l 0; PING | | |",
    "BLPOP own:l own:m 0 | | !end |",
    "BLMOVE own:l own:m LEFT RIGHT 0.3 | BRPOPLPUSH own:m own:a 0.1 | BZPOPMIN own:z 0.2 |",
    "RPUSH own:l a b; ZADD own:z NX 1 a | RPUSH own:n a; RENAME own:n own:l | SORT own:m ALPHA STORE own:l",
    "RPUSH own:n a; COPY own:n own:l DB 5 REPLACE | SELECT 6; RPUSH own:l a; MOVE own:l 5 | "
    "SET own:l x; DEL own:l",
    "XGROUP CREATE own:x g $ MKSTREAM | XREADGROUP GROUP g c BLOCK 300 CLAIM 30 STREAMS own:x > | "
    "XREADGROUP GROUP g d BLOCK 300 CLAIM 30 STREAMS own:x > | | XREAD BLOCK 100 STREAMS own:x $ |",
    "XADD own:x * a 1 | XADD own:x * a 2 | XGROUP DESTROY own:x g | SET own:x 1; DEL own:x",
    "HELLO 3; CLIENT TRACKING ON NOLOOP; SUBSCRIBE news | SET own:a 1 PX 30; "
    "HSETEX own:h PX 20 FIELDS 1 f v | "
    f"GET own:a; HGET own:h f | {_CALL} PUBLISH news 9; SET own:a 2; PUBLISH news 10 | {_CALL} GET own:a |",
    "WATCH own:a | SET own:a 1 PX 20; WATCH own:a | | MULTI; INCR own:a; CONFIG GET timeout; EXEC",
    f"{_GUEST} | SET own:a 1; SET own:b 1; SET own:c 1; SET s1 x | BLPOP own:l 0.3 | {_CALL} INCR own:a |",
    f"{_GUEST} | MULTI; SET own:a 1; {_CALL} SET s1 x | | EXEC",
)
"""Episodes that leave keys in database 5, with which no migration could begin."""


@cache
def requests_of(step: str) -> list[list[str]]:
    requests: list[list[str]] = []
    for each in filter(str.strip, step.split(";")):
        times, request = repeated.groups() if (repeated := re.match(r"\s*(\d+)\*(.*)", each)) else (1, each)
        words = request.split() if "!raw" in request else shlex.split(request)
        _check_known(words)
        requests += [words] * int(times)
    return requests


def _check_known(words: list[str]) -> None:
    """Fail unless the node has this command. An actor ignores errors, so it would test nothing unnoticed."""
    if words[0] == "!console":
        words = words[1:]
    elif words[:3] == shlex.split(_CALL):
        words = words[3:]
    if words[0].startswith("!") or words[0] == UNKNOWN_ON_PURPOSE:
        return
    command = command_named(words[0].upper().encode())
    if command is not None and command.subcommands and len(words) > 1:
        command = command.subcommands.get(words[1].upper().encode())
    must(command is not None, f"the simulation sends an unknown command: {' '.join(words[:2])}")


def _check_judgment(gathered: GatheredFacts) -> None:
    """Check that every state of the cluster can be judged, and that a missing leader is an error."""
    errors = verdict_of(gathered).errors()
    must("checks" not in errors, f"a check of health has failed: {errors.get('checks')}")
    has_leader = any(b'"raft_role": "leader"' in each.facts for each in (gathered.own, *gathered.peers))
    must(has_leader or bool(errors), "a cluster without a leader looks healthy")


class Actor(Caller):
    """A connection that sends the steps of episodes. It checks only that no reply is an internal error."""

    def __init__(self, cluster: Cluster, name: str, chance: random.Random) -> None:
        super().__init__(cluster, name)
        self._chance = chance
        self._heard = b""
        """Replies since the last step."""
        self.last_number = "0"
        """Reply to the last CLIENT ID."""
        self._asks_id = False
        self._must_hear = b""
        self._is_confined = False

    @property
    def has_escaped(self) -> bool:
        """Whether it lacks the user or the database of its episode, and could write other clients' keys."""
        return self._is_confined and (self.computer is None or not self._heard.endswith(self._must_hear))

    def hang_up(self) -> None:
        super().hang_up()
        self._is_confined = False

    def play(self, step: str) -> None:
        """Send the pipeline of a step, without waiting for the replies to the last one."""
        self._heard = b""
        self._asks_id = "CLIENT ID" in step
        self._must_hear = _CONFINING.get(step.strip(), b"")
        self._is_confined |= bool(self._must_hear)
        if self.computer is not None:
            self.cluster.tell(f"{self.name} → {self.computer.name} {step}")
            if (data := b"".join(map(self._do, requests_of(step)))) and self._transport is not None:
                self._transport.send(data)

    def _do(self, words: list[str]) -> bytes:
        """Return the bytes of a request, or do what a word with `!` says."""
        computer = self.computer
        assert computer is not None
        process = computer.process
        assert process is not None
        match words:
            case ["!raw", text]:
                return text.encode().decode("unicode_escape").encode()
            case ["!slow"]:
                self.stop_reading(self._chance.choice((50, 1200)))
            case ["!end"]:
                self.half_close()
            case ["!sample"]:  # as the node does for the console's list of hot keys
                computer.do(process.features.hot_keys.sample_next)
            case ["!health"]:  # as the node does for a scrape
                computer.do(lambda: process.features.facts.gather(_check_judgment))
            case ["!console", *command]:
                args = [word.encode() for word in command]
                computer.do(lambda: process.run_for_console(args, 0, self.host, lambda reply, database: None))
            case _:
                return encode([each for word in words for each in self._fill(word)])
        return b""

    def _fill(self, word: str) -> list[bytes]:
        assert self.computer is not None
        assert self.computer.process is not None
        if word == "<id>":
            clients = self.computer.process.server.clients.by_id
            number = self._chance.choice([*clients, 1])
            if isinstance(wire := getattr(clients.get(number), "transport", None), Wire):
                wire.may_be_unblocked = True
            return [b"%d" % number]
        if word == "<snapshot>":
            return [b"%d" % self.computer.process.persistence.status().newest_index]
        if word == "<end>":  # a key after all records of a snapshot: the reply to it completes a backup
            return [b"\xff" * KEY.size]
        if word == "<setting>":
            return [each.encode() for each in shlex.split(self._chance.choice(SETTINGS))]
        if word == "<large>":
            is_cheap = not {"server.client.OUT_SLICE", "replication.peers.channel.FRAME_BYTES"} & {
                *self.cluster.knobs.constants
            }
            sizes = (
                (2_000, 2_000, 20_000, 20_000, 300_000)
                if self.cluster.has_scenes
                else (2_000, 20_000, 1_100_000)
            )
            return [b"x" * (self._chance.choice(sizes) if is_cheap else 2_000)]
        return [word.encode()]

    def told(self, transport: Wire, data: bytes) -> None:
        if transport is self._transport:
            must(b"-ERR internal error" not in data, f"{self.name} is told {data[:200]!r}")
            self._heard = (self._heard + data)[:100]
            if self._asks_id and (numbers := re.findall(rb"^:(\d+)\r", self._heard, re.MULTILINE)):
                self.last_number = max(numbers, key=int).decode()


class Bystander(Actor):
    """An actor that plays random episodes alone."""

    def __init__(self, clients: SerialClients, number: int) -> None:
        chance = clients.cluster.knobs.chance(f"bystander {number}")
        super().__init__(clients.cluster, f"bystander {number}", chance)
        self.host = f"127.0.1.{number}"  # protected mode refuses other hosts
        self._episodes = WITHOUT_KEYS + (() if clients.workload.migrates else WITH_KEYS)
        self._pause_ms = chance.choice((25, 60, 150))
        self._steps: list[str] = []

    def go_on(self) -> None:
        """Send the next pipeline of an episode, without waiting for the replies to the last one."""
        cluster = self.cluster
        chance = self._chance
        if not self._steps or self.computer is None or self.has_escaped:
            self.hang_up()
            if cluster.world.now > cluster.calm_from + 1500:
                return
            self.connect(chance.choice([*cluster.leaders(), chance.choice([*cluster.computers.values()])]))
            episode = chance.choice(self._episodes)
            self._steps = ["SELECT 5"] * (episode in WITH_KEYS) + episode.split("|")
        self.play(self._steps.pop(0))
        cluster.world.after(chance.expovariate(1 / self._pause_ms), self.go_on)
