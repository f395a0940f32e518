"""Trials: each writing command, sent so that it certainly changes a key.

Random commands mostly meet a missing key or another type, and a lost record is hidden by the next write of
the same key. So a trial has keys of its own, which an earlier request has prepared. `test_trials` requires a
trial for each writing command of the table, and that each trial makes a record.
"""

from collections import Counter
from hashlib import sha1
from random import Random
from typing import Any, Final, NamedTuple

from ironkv.state.commands.table import Args, find
from ironkv.state.rdb import payload

DATABASE: Final = 12
"""Database of the trials. A few also use database 0, which is the only one with search indexes."""
BATCH: Final = 8
"""Trials in one request."""

_FAR: Final = "4102444800"
_FIELD: Final = "FIELDS 1 f"
_TEXTS: Final = {
    "SET @a 10": f"""
        APPEND @a x; BITFIELD @a INCRBY u4 0 1; BITOP NOT @b @a; BITOP AND @a @b; COPY @a @b; COPY @a @b DB 0;
        DECR @a; DECRBY @a 2; DEL @a @b; DELEX @a IFEQ 10; DELIFEQ @a 10; EXPIRE @a 100; EXPIRE @a -1;
        EXPIREAT @a {_FAR}; GETDEL @a; GETEX @a PX 30; GETSET @a x; INCR @a; INCRBY @a 2; INCRBYFLOAT @a 0.5;
        INCREX @a BYINT 2 PX 40; MOVE @a 0; MSET @a x @b y; MSETEX 2 @a x @b y PX 40; MSETNX @b x;
        PEXPIRE @a 20; PEXPIREAT @a {_FAR}000; PSETEX @a 30 x; RENAME @a @b; RENAMENX @a @b;
        RESTORE @a 50 <payload> REPLACE; RESTORE @a 1 <payload> REPLACE ABSTTL; SET @a x; SET @a x PX 30;
        SET @a x EXAT 1; SETBIT @a 1 1; SETEX @a 100 x; SETNX @b x; SETRANGE @a 60 x; UNLINK @a;
        SUNIONSTORE @a @b; ZDIFFSTORE @a 1 @b; SORT @b STORE @a""",
    "SET @a 10 EX 100": "PERSIST @a; GETEX @a PERSIST; SET @a x; SET @a x KEEPTTL; RENAME @a @b",
    "SELECT 0 & SET @a 10 & SELECT 12": """
        SELECT 0 & MOVE @a 12 & SELECT 12; SELECT 0 & COPY @a @b DB 12 & SELECT 12""",
    "PFADD @a x": "PFADD @a y; PFMERGE @b @a; PFDEBUG TODENSE @a; PFDEBUG GETREG @a",
    "RPUSH @a 3 1 2": """
        BLMOVE @a @b LEFT LEFT 0.01; BLMPOP 0.01 1 @a LEFT COUNT 9; BLPOP @b @a 0.01; BRPOP @a 0.01;
        BRPOPLPUSH @a @b 0.01; LINSERT @a BEFORE 1 x; LMOVE @a @a LEFT RIGHT;
        LMOVEM @a @b LEFT LEFT COUNT 2 BULK; LMPOP 2 @b @a RIGHT; LPOP @a; LPUSH @a x; LPUSHX @a x;
        LREM @a 0 1; LSET @a 0 x; LTRIM @a 1 1; RPOP @a; RPOPLPUSH @a @b; RPUSH @a x; RPUSHX @a x;
        SORT @a STORE @b""",
    "SADD @a 1 2 x": """
        SADD @a y; SDIFFSTORE @b @a; SINTERSTORE @b @a; SMOVE @a @b x; SPOP @a; SPOP @a 9; SREM @a 1;
        SUNIONSTORE @b @a""",
    "HSET @a f 1 g 2": f"""
        HDEL @a f; HDEL @a f g; HEXPIRE @a 100 {_FIELD}; HEXPIREAT @a 1 {_FIELD}; HGETDEL @a {_FIELD};
        HGETEX @a PX 20 {_FIELD}; HGETEX @a PXAT 1 {_FIELD}; HINCRBY @a f 2; HINCRBYFLOAT @a f 0.5;
        HMSET @a f x; HPEXPIRE @a 20 FIELDS 2 f g; HPEXPIREAT @a {_FAR}000 {_FIELD}; HSET @a h x;
        HSETEX @a PX 30 {_FIELD} x; HSETNX @a h x; PEXPIRE @a 20; COPY @a @b""",
    f"HSETEX @a EX 100 {_FIELD} 1": f"HPERSIST @a {_FIELD}",
    "ZADD @a 1 x 1 y 1 z": """
        BZMPOP 0.01 1 @a MIN; BZPOPMAX @a 0.01; BZPOPMIN @b @a 0.01; ZADD @a 2 x; ZDIFFSTORE @b 1 @a;
        ZINCRBY @a 1 x; ZINTERSTORE @b 1 @a; ZMPOP 1 @a MAX COUNT 9; ZPOPMAX @a; ZPOPMIN @a;
        ZRANGESTORE @b @a 0 1; ZREM @a x; ZREMRANGEBYLEX @a - [x; ZREMRANGEBYRANK @a 0 0;
        ZREMRANGEBYSCORE @a 0 9; ZUNIONSTORE @b 1 @a""",
    "GEOADD @a 13 38 x": """
        GEOADD @a 14 38 y; GEORADIUS @a 13 38 9 KM STORE @b; GEORADIUSBYMEMBER @a x 9 KM STOREDIST @b;
        GEOSEARCHSTORE @b @a FROMMEMBER x BYRADIUS 9 KM""",
    "XADD @a 1-0 f x & XGROUP CREATE @a g 0 & XREADGROUP GROUP g c STREAMS @a >": """
        XACK @a g 1-0; XACKDEL @a g IDS 1 1-0; XADD @a MAXLEN 1 * f y; XAUTOCLAIM @a g d 0 0;
        XCLAIM @a g d 0 1-0; XDEL @a 1-0; XDELEX @a IDS 1 1-0; XGROUP CREATE @b g 0 MKSTREAM;
        XGROUP CREATECONSUMER @a g d; XGROUP DELCONSUMER @a g c; XGROUP DESTROY @a g; XGROUP SETID @a g 0;
        XREADGROUP GROUP g c STREAMS @a 0; XSETID @a 9-0; XTRIM @a MAXLEN 0""",
    'JSON.SET @a $ {"a":[1,2],"b":true,"n":3,"s":"x"}': """
        JSON.ARRAPPEND @a $.a 3; JSON.ARRINSERT @a $.a 0 3; JSON.ARRPOP @a $.a; JSON.ARRTRIM @a $.a 0 0;
        JSON.CLEAR @a $.a; JSON.DEL @a $.n; JSON.DEL @a; JSON.FORGET @a $.s; JSON.MERGE @a $ {"n":null};
        JSON.MSET @a $.n 4 @b $ []; JSON.NUMINCRBY @a $.n 1; JSON.NUMMULTBY @a $.n 2; JSON.NUMPOWBY @a $.n 2;
        JSON.SET @a $.b 1; JSON.STRAPPEND @a $.s "y"; JSON.TOGGLE @a $.b; PEXPIRE @a 20; RENAME @a @b""",
    "BF.INSERT @a CAPACITY 1 ITEMS x": """
        BF.ADD @a y; BF.ADD @b y; BF.MADD @a x y z; BF.INSERT @b CAPACITY 1 NONSCALING ITEMS x y;
        BF.LOADCHUNK @a 5 bits; BF.RESERVE @b 0.01 2000; COPY @a @b; PEXPIRE @a 20; RENAME @a @b""",
    "SELECT 0 & HSET @a f 1 & FT.CREATE @a PREFIX 1 @a SCHEMA f TAG & SELECT 12": """
        SELECT 0 & FT.DROPINDEX @a DD & SELECT 12; SELECT 0 & FT.DROP @a & SELECT 12""",
    "SET @a 1": "FLUSHALL; FLUSHDB; SWAPDB 0 12",
}
"""Preparation -> the trials that need it. `&` joins commands, and `@a` and `@b` are the keys of the trial."""

SCRIPT: Final = b"""
local function run(words)
    local command, failure = {}, nil
    for _, word in ipairs(words) do
        if word == '&' then
            local reply = redis.pcall(unpack(command))
            failure = failure or (type(reply) == 'table' and reply.err and reply)
            command = {}
        else
            command[#command + 1] = word
        end
    end
    return failure or redis.call('XLEN', 'feed')
end
"""
"""Lua function that runs commands, each of which ends with `&`. It also looks at a rule's stream (trap 6)."""
_EVAL: Final = SCRIPT + b"return run(ARGV)"
_LIBRARY: Final = (
    b"#!lua name=trials%bredis.register_function('trial', function(_, words) return run(words) end)"
)
_PAYLOAD: Final = payload.dump(b"restored")

FORMS: Final = ("alone", "repeated", "MULTI", "EVAL", "EVALSHA", "FCALL")
"""Ways to send a trial. Repeated commands take the path of bulks, if they have one."""
REPETITIONS: Final = 4

type Commands = list[Args]


class Trial(NamedTuple):
    """A command that changes a key, and the commands that prepare its keys."""

    preparation: str
    text: str

    @property
    def name(self) -> str:
        """Name of the row that is tried."""
        return next(find(args).name for args in _commands(self.text, b"") if args[0] != b"SELECT")

    def prepare(self, stem: bytes) -> Commands:
        return _commands(self.preparation, stem)

    def commands(self, stem: bytes, form: str) -> Commands:
        commands = _commands(self.text, stem)
        if form == "alone":
            return commands
        if form == "repeated":
            return commands * REPETITIONS
        if form == "MULTI":
            return [[b"MULTI"], *commands, [b"EXEC"]]
        program = {"EVAL": _EVAL, "EVALSHA": sha1(_EVAL).hexdigest().encode(), "FCALL": b"trial"}[form]
        return [[form.encode(), program, b"0", *(word for args in commands for word in (*args, b"&"))]]


def _commands(text: str, stem: bytes) -> Commands:
    lines = text.encode().replace(b"@", stem).split(b"&")
    return [[_PAYLOAD if word == b"<payload>" else word for word in line.split()] for line in lines]


TRIALS: Final = [
    Trial(preparation, text.strip()) for preparation, texts in _TEXTS.items() for text in texts.split(";")
]
REFUSED: Final = "SWAPDB"
"""The one command whose trial never succeeds, because a database with a rule cannot be swapped."""
LOAD_SCRIPTS: Final = [[b"SCRIPT", b"LOAD", _EVAL], [b"FUNCTION", b"LOAD", b"REPLACE", _LIBRARY % SCRIPT]]


def clearing(stems: list[bytes]) -> Commands:
    """Return the commands that delete the keys of earlier trials, and select `DATABASE`."""
    delete = [b"DEL", *(stem + letter for stem in stems for letter in (b"a", b"b"))]
    return [[b"SELECT", b"0"], delete, [b"SELECT", b"%d" % DATABASE], delete]


class TrialWriter:
    """Source of the requests of one client. It goes through its trials again and again, and does no I/O."""

    def __init__(self, chance: Random, name: bytes, trials: list[Trial], first: Commands) -> None:
        """All keys begin with `name`. The commands `first`, such as rules, are sent until they succeed."""
        self._chance = chance
        self._trials = trials
        self._stems = [b"%b:%d" % (name, number) for number in range(BATCH)]
        self._first = [*first, *LOAD_SCRIPTS]
        self._batches = self._shuffled()
        self._is_prepared = False
        self._sent: list[tuple[Trial, slice]] = []
        """The trials in the last request, each with the place of its replies. A preparation has none."""
        self.rounds = 0
        """Number of times that all trials were answered."""
        self.succeeded = Counter[str]()
        """Number of trials without an error, by the name of their command."""

    def _shuffled(self) -> list[list[Trial]]:
        """Return the trials in batches. A flush is alone, because it would hide what the others have done."""
        flushes = [trial for trial in self._trials if trial.text.startswith("FLUSH")]
        others = [trial for trial in self._trials if trial not in flushes]
        self._chance.shuffle(others)
        batches = [others[at : at + BATCH] for at in range(0, len(others), BATCH)]
        batches += ([trial] for trial in flushes)
        self._chance.shuffle(batches)
        return batches

    def request(self) -> Commands:
        """Return the next commands. After a request without replies, its trials are prepared anew."""
        self._sent = []
        if self._first:
            return self._first
        chance = self._chance
        batch = [*zip(self._batches[-1], self._stems, strict=False)]
        if self._is_prepared:
            self._is_prepared = False
            commands = [[b"SELECT", b"%d" % DATABASE]]
            for trial, stem in batch:
                form = "alone" if chance.random() < 0.3 else chance.choice(FORMS)
                own = trial.commands(stem, form)
                judged = len(own) // REPETITIONS if form == "repeated" else len(own)  # a repetition may fail
                self._sent.append((trial, slice(len(commands), len(commands) + judged)))
                commands += own
        else:
            commands = clearing(self._stems)
            for trial, stem in batch:
                commands += trial.prepare(stem)
                if chance.random() < 0.2:  # the trial meets a deadline, or a key that has just expired
                    commands.append([b"PEXPIRE", stem + b"a", chance.choice((b"1", b"300", b"100000"))])
        # Some errors are part of a trial. The reply to this write shows whether the node took writes at all.
        return [*commands, [b"DEL", b"none"]]

    def take(self, replies: list[Any]) -> None:
        """Note the replies to the last request. An error is an exception."""
        if self._first:
            if not _has_error(replies):
                self._first = []
        elif not self._sent:
            self._is_prepared = not _has_error(replies[-1])
        elif not _has_error(replies[-1]):
            self.succeeded.update(trial.name for trial, place in self._sent if not _has_error(replies[place]))
            self._batches.pop()
            if not self._batches:
                self.rounds += 1
                self._batches = self._shuffled()


def _has_error(reply: Any) -> bool:
    return any(map(_has_error, reply)) if isinstance(reply, list) else isinstance(reply, Exception)
