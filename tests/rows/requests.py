"""Requests for a row: well-formed ones from its syntax, and variations of them.

The syntax has the notation of Redis's command pages (`tests.state.commands.syntax`). A value is drawn by the
name of its argument, so that most requests get past the parser and meet the values of `data`.
"""

from collections.abc import Iterator
from functools import cache
from random import Random
from typing import Final, NamedTuple

from ironkv.modules.bloom.state.layout import Layout
from ironkv.state.commands.command_info import documentation
from ironkv.state.commands.table import LONG_REQUEST, Args, Command
from ironkv.state.rdb import payload
from ironkv.state.types.packing import readable
from tests.rows.data import ALL_KEYS, KEYS, Data
from tests.state.commands.syntax import tokens_of

BYTES_MAX: Final = 300_000
WORDS_MAX: Final = 5_000
"""Size of the largest request. A cost that is quadratic in the size shows well below it."""
REPETITIONS: Final = (1, 1, 1, 2, 5, 14, 40, LONG_REQUEST // 2 - 8, LONG_REQUEST, 1_000)
LISTS: Final = ((1, "same"), (10, "same"), (120, "present"), (1_000, "same"), (600, "present"))
"""Lengths of the lists in ordinary requests, and which elements they have."""

NUMBERS: Final = [
    b"1e4900", b"-1e4900", b"1e-4900", b"1e308", b"4e-324", b"0x1p16000", b"0x1p-16400", b"1.5", b"inf",
    b"7" * 300, b"7" * 4900, b"0." + b"7" * 5000, b"7" * 5000 + b"x", b"0x" + b"f" * 4000,
    b"0x" + b"f" * 4000 + b"x", b"0" * 5000 + b"1", b"1e" + b"0" * 5000,
]  # fmt: skip
PATTERNS: Final = [
    b"*", b"s*", b"*1", b"[a-z]*", b"*0" * 8 + b"x", b"*" + b"0" * 14 + b"x", b"*" + b"?" * 100 + b"x",
    b"*a" * 200, b"[^a]" * 30, b"[" + b"a-z" * 100, b"\\" * 301, b"?" * 300, b"string:*", b"hash*->1", b"#",
    b"nosort",
]  # fmt: skip
EXTREMES: Final = [
    b"", b"-1", b"0", b"-0", b"nan", b"-inf", b"2147483648", b"4294967295", b"9223372036854775807",
    b"-9223372036854775807", b"-9223372036854775808", b"18446744073709551615", b"18446744073709551616",
    b"18446744073709551615-18446744073709551615", b"1-" + b"1" * 5000, b"(", b"[", b"(" + b"7" * 5000, b"#1",
    b"\xff\x00", b"\r\n", b"\xd9\xa3", b" 1", b"1_0", b"{}", b"{" * 1_000, b" " * 5_000, b"x" * 100_000,
    b"1" * 100_000, b"0" * 100_000 + b"x", b"\xff" * 20_000, *NUMBERS, *PATTERNS,
]  # fmt: skip
LIBRARY: Final = b"#!lua name=library\nredis.register_function('run', function() return 1 end)"


def _split(text: str) -> list[bytes]:
    return text.encode().split()


VALUES: Final[list[tuple[str, list[bytes]]]] = [
    ("timeout", _split("0 0.05 100")),
    ("min-idle-time|cursor", _split("0 0 1")),
    ("unix-time|ttl", _split("0 1900000000 1900000000000")),
    ("seconds|^s$|^ms$", _split("1900000000 1 100 100000")),
    ("longitude|latitude", _split("1 1.05 -80.123456789")),
    ("radius|width|height", _split("99 1 20000")),
    ("increment|decrement|score|weight|bound", [*_split("1 1 1 1 2 2 -3 -3 0.1"), *NUMBERS]),
    ("^min$", _split("-inf 0 1 (2 [1 - -")),
    ("^max$", _split("+inf 2 99999 [9 + +")),
    ("^start$", _split("0 0 1 - - -1")),
    ("^stop$|^end$", _split("-1 -1 2 + + 99999")),
    ("offset", _split("0 7 1000 8000000")),
    ("count|rank|len$|limit|num-matches|threshold|bits", _split("3000 0 1 2 -1 15 100 -3000 99999")),
    ("^alias$", _split("alias other 0")),
    ("language", _split("english german")),
    ("algorithm", _split("FLAT HNSW")),
    ("attribute", _split("TYPE FLOAT32 DIM 4 DISTANCE_METRIC L2")),
    ("index|db|^bit$|slot", _split("0 1 1 900")),
    ("pattern", PATTERNS),
    ("group", _split("g g g unread")),
    ("consumer", _split("alice bob")),
    ("^id$|-id$|lastid", _split("1 0 1 2 3 $ > > * * + 99999")),
    ("^script$", [b"return 1", b"return {KEYS, ARGV}", b"return redis.pcall('get', KEYS[1])"]),
    ("function-code", [LIBRARY]),
    ("^function$", [b"run"]),
    ("digest", [b"0" * 16]),
    ("sha1", [b"0" * 40]),
    ("protover", _split("2 3")),
    ("username|^user$", _split("somebody other")),
    ("rule", [*_split("on +@all -@write -set +config|get ~* %R~a &a* >secret (+get) reset"), *PATTERNS]),
    ("encoding", _split("u8 i64 u63")),
    ("command", _split("get zadd config sort eval")),
    ("section", _split("all everything server commandstats")),
    ("parameter", [*_split("maxmemory-samples hash-max-listpack-entries"), *PATTERNS]),
    ("host", _split("127.0.0.1")),
    ("", _split("1 1 2 3 99999 x")),
]  # fmt: skip
"""Parts of argument names, with values for such arguments. The first row that fits applies."""
JSON_PATHS: Final = [
    *_split("$.a $.a $ . a .n $.n $.s $.b $.new $.a[0] $.a[-1] $.a[0].7 $.a[*] $.a[*].n $.a[1:900:3] $.*"),
    *_split("$..a $..n $..* ..a $..*..* $..a..a..a..n $.a[0].* $.a[?(@.n>5)] $..[?(@==$.a)] $..[?(@..n)]"),
    b'$.a[?(@=~"(0+)+x$")]', b'$.a[?(@.s=~"^w.{1,9}$")]', b"$.a[?(@==$..*)]", b"$.a" + b"[0,0].a" * 40,
    b"$.a[%b0]" % (b"0," * 900), b"$" + b".a[0]" * 60, b"$" + b".a" * 5_000, b"$[?" + b"(" * 2_000,
    b"$.a[?(%b@)]" % (b"@.x==1||" * 300),
]  # fmt: skip
JSON_TEXTS: Final = [
    *_split('1 "s" null 1e15 {"n":null,"new":{"a":[1]}} {"a":[]} ['), b"[" * 100 + b"]" * 100, b"[" * 2_000,
    b"[%b[]]" % (b"[]," * 600), b"[%b1]" % (b"1e15," * 5_000), b"[%b1]" % (b"1" * 30 + b",1" * 5_000 + b","),
    b'"%b"' % (b"\\n" * 10_000), b"{%b}" % b",".join(b'"%d":{}' % number for number in range(2_000)),
]  # fmt: skip
ERROR_RATES: Final = _split("0.01 0.5 1e-9 1e-100 1e-323 0 1")
VALUES_IN_GROUPS: Final = {
    ("bf", "error_rate"): ERROR_RATES,
    ("bf", "error"): ERROR_RATES,
    ("bf", "capacity"): _split("100 1 2 9999 1073741825"),
    ("bf", "expansion"): _split("2 0 1 9"),
    ("bf", "iterator"): _split("1 1 0 9 145 99999"),
    ("bf", "data"): [Layout.new(999, 0.01, 2, scales=True).header(), b"\xff" * 8, b"\xff" * 144],
    ("json", "path"): JSON_PATHS,
    ("json", "value"): JSON_TEXTS,
    ("json", "string"): [b'"s"', *JSON_TEXTS],
    ("json", "number"): _split("1 2 -3 0.1 1e308 9223372036854775807"),
    ("search", "query"): [
        *_split("* 1 1|2 -1 @1:{1|2} @2:[0,(99] @x:[1,1,9,km] ismissing(@1) 1=>{$weight:2} ( @none:1"),
        b"(" * 2_000, b"1|" * 500 + b"2", b"@1:{%b1}" % (b"a|" * 2_000),
    ],
    ("search", "expression"): [
        *_split("@2+1 @2>3&&@1!='2' upper(@3) split(@3,'1') format('%s%s',@3,@3) timefmt(@2)"),
        *_split("matched_terms() geodistance(@x,1,2) parsetime(@3,'%d%t%m') contains(@3,'1') @none 1+"),
        b"(" * 2_000, b"@2" + b"+@2" * 300, b"abs(" * 60 + b"@2" + b")" * 60,
    ],
    ("search", "property"): _split("@1 @2 @3 @__key"),
    ("search", "argument"): _split("@2 @1 @3 DESC 0.5"),
    ("search", "reducer"): _split("SUM TOLIST COUNT_DISTINCT STDDEV FIRST_VALUE QUANTILE RANDOM_SAMPLE"),
    ("search", "scorer"): _split("BM25STD TFIDF"),
}  # fmt: skip
"""Values that replace those of `VALUES`, by the group of the command and the name of the argument."""
COUNTED: Final = {
    "numkeys": "key",
    "numfields": "field",
    "numids": "id",
    "numprefixes": "prefix",
    "numwords": "stopword",
    "numproperties": "property",
    "numarguments": "argument",
}
KEY_NAMES: Final = frozenset({"key", "key1", "key2", "source", "destination", "destkey", "newkey"})


class Choice(NamedTuple):
    """Part of a syntax: one of several sequences of parts."""

    ways: list[list[Choice | str]]
    is_optional: bool = False
    repeats: bool = False


def _parse(tokens: Iterator[str], *, is_optional: bool = False) -> Choice:
    ways: list[list[Choice | str]] = [[]]
    for token in tokens:
        if token in "])":
            break
        if token == "|":
            ways.append([])
        elif token in "[(":
            ways[-1].append(_parse(tokens, is_optional=token == "["))
        elif token == "...":
            ways[-1] = [Choice([ways[-1]], repeats=True)]
        else:
            ways[-1].append(token)
    return Choice(ways, is_optional)


@cache
def _values_for(name: str) -> list[bytes]:
    anchored = f"^{name}$"
    return next(values for parts, values in VALUES if any(part in anchored for part in parts.split("|")))


class Requests:
    """Source of requests for one row. The same seed gives the same requests."""

    def __init__(self, row: Command, data: Data, seed: int) -> None:
        self.row = row
        self._data = data
        self._rng = Random(f"{row.name} {seed}")
        self._name = row.name.encode().split(b"|")
        described = documentation()[row.name]
        tokens = tokens_of(described.get("syntax", ""))
        self._syntax = _parse(iter(tokens))
        self._has_list = "..." in tokens
        self._group = described["group"]
        self._keys = [key.encode() for key in KEYS.get(self._group, ALL_KEYS)]
        self._options = [token.encode() for token in tokens if token.isupper()] or [b"NX"]
        self._times = 1
        self._order = "same"
        self._key: bytes | None = None
        """Key of an ordinary request."""

    def drawn(self, count: int) -> Iterator[Args]:
        return (self.draw() for _ in range(count))

    def draw(self) -> Args:
        """Return a well-formed request, a variation of one, or little more than options."""
        chance = self._rng.random()
        if chance < 0.55:
            return self.well_formed()
        if chance < 0.9:
            return self.varied(self.well_formed())
        return self.of_options()

    def ordinary(self) -> Iterator[Args]:
        """Yield requests with the first value of each argument, for each key of the group and each list."""
        for key in dict.fromkeys(self._keys):
            for times, order in LISTS if self._has_list else LISTS[:2]:
                self._key = key
                args = self._from_syntax(times, order)
                self._key = None
                yield args

    def extreme(self) -> Iterator[Args]:
        """Yield a short request with a long or huge number in place of each argument, one at a time."""
        self._key = self._keys[0]
        args = self._from_syntax(2, "same")
        self._key = None
        for at in range(len(self._name), min(len(args), 8)):
            if not args[at].isupper():
                for number in (b"1e4900", b"7" * 5000 + b"x"):
                    varied = [*args[:at], number, *args[at + 1 :]]
                    yield varied
                    yield [b"new" if word in self._keys else word for word in varied]

    def shortest(self) -> Iterator[Args]:
        """Yield requests of about the minimum length that repeat one word, after a key or without one."""
        for length in range(self.row.minimum, self.row.minimum + 3):
            for word in dict.fromkeys([*self._options, b"", b"1", b"-1", b"1" * 5000]):
                yield [*self._name, self._keys[0], *[word] * length][:length]
                yield [*self._name, *[word] * length][:length]

    def well_formed(self) -> Args:
        """Return a request that follows the syntax."""
        order = self._rng.choice(("same", "same", "present", "present", "absent"))
        return self._from_syntax(self._rng.choice(REPETITIONS), order)

    def _from_syntax(self, times: int, order: str) -> Args:
        """Return a request whose lists all have `times` elements, which are the same, present or absent."""
        self._times = times
        self._order = order
        named: list[tuple[str, bytes]] = []
        self._write(self._syntax, named, 0, {})
        words = [word for _, word in named]
        for position, (name, _) in enumerate(named):
            if name in COUNTED:
                words[position] = b"%d" % _count(COUNTED[name], named[position + 1 :])
        return _bounded([*self._name, *words])

    def of_options(self) -> Args:
        """Return a request of about the minimum length, with names of options in place of its values."""
        rng = self._rng
        args = [*self._name, *[rng.choice(self._keys)] * rng.choice((0, 1, 1, 1))]
        length = self.row.minimum + rng.choice((0, 0, 1, 2, 3, LONG_REQUEST))
        return args + rng.choices(self._options, k=max(0, min(length, self.row.maximum) - len(args)))

    def varied(self, args: Args) -> Args:
        """Return a request with a missing, extreme, repeated or misplaced argument."""
        rng = self._rng
        words = args[len(self._name) :] or [b"1"]
        at = rng.randrange(rng.choice((min(len(words), 6), len(words))))
        match rng.randrange(10):
            case 0:
                del words[at]
            case 1:
                del words[at:]
            case 2:
                words[at] = rng.choice(self._options)
            case 3:
                words.insert(at, rng.choice(self._options))
            case 4 | 5:
                words[at:at] = words[at : at + rng.randint(1, 4)] * rng.choice(REPETITIONS)
            case 6:
                words[at] = rng.choice(self._keys if words[at] in self._keys else VALUES[-1][1])
            case 7:
                extreme = rng.choice(EXTREMES)
                words = [extreme if word == words[at] else word for word in words]
            case _:
                words[at] = rng.choice(EXTREMES)
        return _bounded([*self._name, *words])

    def _write(
        self, part: Choice | str, named: list[tuple[str, bytes]], turn: int, drawn: dict[str, bytes]
    ) -> None:
        """Append words with the names of their arguments. `turn` counts the repetitions of a list."""
        if isinstance(part, str):
            if not turn or part not in drawn:
                drawn[part] = self._value(part)
            named.append((part, self._in_list(part, turn) or drawn[part]))
            return
        is_list = any(isinstance(each, Choice) and each.repeats for way in part.ways for each in way)
        if part.is_optional and self._omits(is_list=is_list):
            return
        way = self._rng.choice(part.ways)
        for its_turn in range(1, max(2, self._times)) if part.repeats else (turn,):
            for each in way:
                self._write(each, named, its_turn, drawn)

    def _omits(self, *, is_list: bool) -> bool:
        """Return whether to leave an optional part out."""
        if is_list:
            return self._times == 1
        if self._key is not None and self._times > LONG_REQUEST:
            return True  # an option could keep the handler from reaching the long list
        return self._rng.random() < 0.6

    def _value(self, name: str) -> bytes:
        rng = self._rng
        if name.isupper() or not name[0].isalpha():
            return name.encode()
        if name in KEY_NAMES:
            if self._key is not None:
                return b"new" if name.startswith(("dest", "new")) else self._key
            if rng.random() < (0.6 if name.startswith(("dest", "new")) else 0.12):
                return b"new"
            return rng.choice(self._keys)
        if name in ("payload", "serialized-value"):
            self._data.restore([key := self._key or rng.choice(self._keys)])
            return payload.dump(readable(self._data.stored(key)))
        values = VALUES_IN_GROUPS.get((self._group, name)) or _values_for(name)
        return rng.choice(values) if self._key is None else values[0]

    def _in_list(self, name: str, turn: int) -> bytes | None:
        """Return the value for a turn of a list of different values, or None to repeat the first value."""
        if not turn or self._order == "same" or name.isupper():
            return None
        number = turn if self._order == "present" else 1_000_000 + turn
        if name in KEY_NAMES:
            return b"%b:%d" % (self._group.encode() if self._group in KEYS else b"string", number)
        if name == "path":
            return b"$.a[%d]" % number
        if name in ("pattern", "rule", "parameter"):
            return b"%b%d" % (b"~" * (name == "rule"), number)
        if name == "id" or _values_for(name) is VALUES[-1][1]:
            return b"%d" % number
        return None


def _count(name: str, following: list[tuple[str, bytes]]) -> int:
    """Return how often an argument occurs before the next option."""
    count = 0
    for each, _ in following:
        if each.isupper():
            break
        count += each == name
    return count


def _bounded(args: Args) -> Args:
    """Return the front of a request that is within `WORDS_MAX` and `BYTES_MAX`."""
    size = 0
    for position, word in enumerate(args[:WORDS_MAX]):
        size += len(word)
        if size > BYTES_MAX:
            return args[:position]
    return args[:WORDS_MAX]


def shown(args: Args) -> str:
    """Return a request in one short line."""
    words = [
        repr(word)[2:-1] if 0 < len(word) <= 24 else f"<{word[:8]!r}, {len(word)} bytes>" for word in args
    ]
    if len(words) <= 14:
        return " ".join(words)
    return " ".join([*words[:10], f"... <{len(words)} words> ...", *words[-4:]])
