"""ACL without a node: what is logged, what snapshots keep, and the quick check of permissions."""

import random

import pytest

from ironkv.errors import CommandError
from ironkv.state.commands.acl.acl import check_setuser
from ironkv.state.commands.acl.permissions import permissions_of
from ironkv.state.commands.acl.rules import changed, merged
from ironkv.state.commands.table import find
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.keyspace.slot_codec import decode_globals, encode_globals
from ironkv.state.tables.feature_level import LEVEL
from ironkv.state.tables.users import DEFAULT_USER, User
from tests.state.commands.local import Local


def test_passwords_are_not_logged() -> None:
    args = [b"ACL", b"SETUSER", b"bob", b">s3cret", b"<old-one", b"on"]
    row = find(args)
    assert row.check is not None
    row.check(args)
    assert not any(b"s3cret" in word or b"old-one" in word for word in args)
    again = list(args)
    row.check(again)
    assert again == args


def test_a_selector_that_begins_within_another_one_is_rejected() -> None:
    args = [b"ACL", b"SETUSER", b"bob", b"(+get", b"(>s3cret", b"~a)"]
    check_setuser(args)
    assert not any(b"s3cret" in word for word in args)
    with pytest.raises(CommandError, match="Syntax error"):
        changed(User(b"bob"), merged([b"(+get", b"(+set", b"~a)"]), LEVEL)


def test_snapshots_keep_users() -> None:
    users = Local(now_ms=1)
    users.keyspace = Keyspace()
    empty = encode_globals(Keyspace())
    assert encode_globals(users.keyspace) == empty, "without users, the snapshot has no field for them"
    users.do("ACL SETUSER b on >x ~a* %R~b* &c +@all -get (~z +set %W~q)")
    users.do("ACL SETUSER a nopass")
    image = encode_globals(users.keyspace)
    other = Keyspace()
    decode_globals(other, image)
    assert other.tables.users == users.keyspace.tables.users
    assert encode_globals(other) == image
    decode_globals(other, empty)
    assert other.tables.users == {}
    assert User.from_plain(DEFAULT_USER.plain()) == DEFAULT_USER


@pytest.mark.extended
def test_fast_permission_check_allows_no_more_than_the_full_one() -> None:
    """Users and requests are random. The fast check must also allow some of the requests."""
    rng = random.Random(7)
    plain = 0
    rules = [
        "+@all", "-@all", "+@read", "+@write", "-set", "+get", "-@string", "+set", "~*", "~a*", "%R~b*",
        "%W~b*", "%R~c", "resetkeys", "~b?*", "~", "~\\\\a*", "(+@all ~d*)", "(+get %R~e*)", "+config|get",
        "-debug", "allchannels", "+sort",
    ]  # fmt: skip
    names = (
        b"GET get Get SET APPEND LPUSH SORT DEL MGET PING EVAL CONFIG GETDEL XADD HGET BLPOP PUBLISH AUTH "
        b"NOPE GEORADIUS OBJECT EXISTS"
    ).split()
    arguments = [b"a1", b"\\a", b"b", b"bb", b"c", b"d", b"e", b"GET", b""]
    for _ in range(300):
        users = Local(now_ms=1)
        words = " ".join(rng.choices(rules, k=rng.randint(1, 6)))
        users.do(f"ACL SETUSER u on nopass {words}")
        user = users.keyspace.tables.users.get(b"u")
        if user is None:  # ACL SETUSER rejects a pattern after `~*`
            continue
        permissions = permissions_of(user)
        for _ in range(60):
            args = [
                rng.choice(names),
                *rng.choices(arguments, k=rng.randint(0, 4)),
            ]
            try:
                row = find(list(args))
            except CommandError:
                continue
            if permissions.allows_plainly(row, args):
                plain += 1
                assert permissions.refusal(row, args) is None, (words, args)
                assert not row.subcommands
    assert plain > 100
