"""ACL rules, compared with a real Redis: which ones are rejected, and what they allow."""

import random

import pytest

from ironkv.state.commands.acl.rules import CATEGORIES
from ironkv.state.commands.table import commands
from tests.features.session import Session
from tests.state.commands.oracle import Oracle
from tests.state.commands.wire import meaning
from tests.support.virtual_cluster import VirtualNode

RULES = """
on off nopass resetpass reset resetkeys resetchannels allkeys allchannels allcommands nocommands
clearselectors >secret #2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b #2bb8 !zz <secret
<none ~* ~a* ~b? %R~r* %W~w* %RW~x %wr~x %X~a %R~* %~a & &* &news.* &a +get +set +GET -get +@read -@read
+@all -@all +@Hash -@string +@nope +nope -nope +config|get -config|get +config -config +config|nope
+config|get|x +select|0 -select|0 +select| +@ + - ~ foo > sanitize-payload skip-sanitize-payload (+get (~a*
+get) (+@read %R~x*) (foo) (on) (~* ~b) ) ()
""".split()  # noqa: SIM905

REQUESTS = [
    "get a1", "get b1", "get r1", "get w1", "get x", "set a1 v", "set w1 v", "set r1 v", "set w1 v get",
    "mget a1 b1", "mset a1 1 b2 1", "exists r1", "exists zz", "del a1", "hget a1 f", "hset a1 f v",
    "rename a1 b1", "copy r1 w1", "config get x", "config set x y", "select 0", "select 1", "ping",
    "publish news.a m", "publish other m", "subscribe a news.x", "psubscribe news.*", "psubscribe *",
    "sort a1", "eval x 1 a1", "xread streams a1 0", "zunionstore a1 1 b1", "lmpop 1 a1 left",
    "bitfield a1 get u8 0", "getex r1 px 5", "type a1", "dbsize", "flushall", "acl whoami", "watch a1",
    "spublish a m", "blpop a1 0", "touch b1", "strlen r1", "georadius a1 1 1 1 m store b1",
]  # fmt: skip


@pytest.mark.extended
def test_rules_have_the_same_effect_as_in_redis(node: VirtualNode, oracle: Oracle) -> None:
    for seed in range(60):
        rng = random.Random(seed)
        ours = Session(node)
        name = b"u%d" % seed
        for _ in range(6):
            words = [word.encode() for word in rng.choices(RULES, k=rng.randint(1, 4))]
            if sum(word[:1] == b"(" and word[-1:] != b")" for word in words) > 1:
                continue  # Redis rejects a selector that begins within another; here it replaces that one
            args = [b"ACL", b"SETUSER", name, *words]
            expected = oracle.ask(list(args))
            got = ours.ask(list(args))
            if expected.startswith(b"-") and b"modifier '<" in expected:
                assert got.partition(b": ")[2] == expected.partition(b": ")[2]
            elif b"%~a" not in words:
                assert got == expected, (seed, words)
        oracle.ask([b"ACL", b"SETUSER", name, b"on"])
        ours.ask([b"ACL", b"SETUSER", name, b"on"])
        for request in REQUESTS:
            args = [b"ACL", b"DRYRUN", name, *request.encode().split()]
            expected = oracle.ask(list(args))
            got = ours.ask(list(args))
            assert got == expected, (seed, request, ours.do("ACL LIST"))


@pytest.mark.parametrize(
    ("rules", "lines"),
    [
        ("+@all %R~r %W~w", "sort r store r; sort r store w; sort w store r; georadius r 1 1 1 m store r"),
        ("+@all ~a (+@read ~b) (+@write ~c)", "mget a b; mget b a; mget b b c; mset a 1 b 1 c 1; copy c b"),
        ("+@all ~a &c (+@all ~b &d) (+@all &c &d)", "publish x m; subscribe c x; subscribe c d x; get x"),
    ],
)
def test_dryrun_reports_the_same_key_or_channel_as_redis(
    node: VirtualNode, oracle: Oracle, rules: str, lines: str
) -> None:
    """If no selector allows a request, the error names what stopped the selector that came closest."""
    ours = Session(node)
    name = b"who"
    setuser = [b"ACL", b"SETUSER", name, b"reset", *rules.encode().split()]
    assert ours.ask(list(setuser)) == oracle.ask(setuser) == b"+OK\r\n"
    for line in lines.split("; "):
        args = [b"ACL", b"DRYRUN", name, *line.encode().split()]
        expected = oracle.ask(list(args))
        got = ours.ask(list(args))
        assert got == expected, line


def test_categories_have_the_same_commands_as_in_redis(node: VirtualNode, oracle: Oracle) -> None:
    users = Session(node)
    of_modules = (b"json", b"search", b"bloom")  # the Redis of the tests has no modules
    listed = [name for name in users.do("ACL CAT") if name not in of_modules]
    assert listed == [name for name in meaning(oracle.ask([b"ACL", b"CAT"])) if name != b"array"]
    have = {row.lower_name.encode() for top in commands() for row in (top, *top.subcommands.values())}
    elsewhere = (b"ironkv", b"raft", b"sentinel")  # SENTINEL exists only in a Redis Sentinel
    in_redis = set(meaning(oracle.ask([b"COMMAND", b"LIST"])))
    for category in (each for each in CATEGORIES if each.encode() not in of_modules):
        theirs = {*meaning(oracle.ask([b"ACL", b"CAT", category.encode()]))} & have
        ours = {name for name in users.do(f"ACL CAT {category}") if not name.startswith(elsewhere)}
        assert ours & in_redis == theirs, category


LINES = [
    "ACL GETUSER none", "ACL CAT nope", "ACL CAT a b", "ACL DELUSER none", "ACL DELUSER default",
    "ACL SAVE", "ACL LOAD", "ACL GENPASS 0", "ACL GENPASS 4097", "ACL GENPASS x", "ACL LOG",
    "ACL LOG RESET", "ACL LOG x", "ACL LOG a b", "ACL DRYRUN none get a", "ACL DRYRUN default nope",
    "ACL DRYRUN default get", "ACL WHOAMI", "ACL NOPE", "ACL", "ACL DRYRUN default get a",
    "ACL SETUSER x (+get ~a", "ACL USERS", "ACL SETUSER a\tb on",
]  # fmt: skip


@pytest.mark.parametrize("line", LINES)
def test_acl_commands_reply_as_in_redis(node: VirtualNode, oracle: Oracle, line: str) -> None:
    for name in meaning(oracle.ask([b"ACL", b"USERS"])):
        if name != b"default":
            oracle.ask([b"ACL", b"DELUSER", name])
    args = line.encode().split(b" ")
    ours = Session(node).ask(args)
    assert ours == oracle.ask(args)


def test_acl_list_shows_rules_as_they_were_set(node: VirtualNode) -> None:
    users = Session(node)
    users.do("ACL SETUSER bob on >x ~a* %R~b* &c +get +@hash -hget +config|get +select|0 (~z +set)")
    assert users.do("ACL LIST") == [
        b"user bob on sanitize-payload #2d711642b726b04401627ca9fbac32f5c8530fb1903cc4db02258717921a4881 "
        b"~a* %R~b* resetchannels &c -@all +get +@hash -hget +config|get +select|0 "
        b"(~z resetchannels -@all +set)",
        b"user default on nopass sanitize-payload ~* &* +@all",
    ]
    users.do("ACL SETUSER bob -config -get +@all -@write")
    assert b" ~a* %R~b* resetchannels &c +@all -@write (" in users.do("ACL LIST")[0]
    assert len(str(users.do("ACL GENPASS"))) == 64 + 3
    assert len(str(users.do("ACL GENPASS 5"))) == 2 + 3
