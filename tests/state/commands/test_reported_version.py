"""The version of Redis that HELLO and INFO report: libraries decide by it which commands they send."""

from ironkv.errors import CommandError
from ironkv.state.commands import registry  # noqa: F401  (importing fills the table)
from ironkv.state.commands.redis_version import REDIS_VERSION
from ironkv.state.commands.table import find

NEEDED = {
    "7.4": [
        "HEXPIRE h 9 FIELDS 1 f", "HPEXPIRE h 9 FIELDS 1 f", "HEXPIREAT h 9 FIELDS 1 f",
        "HPEXPIREAT h 9 FIELDS 1 f",
        "HTTL h FIELDS 1 f", "HPTTL h FIELDS 1 f", "HEXPIRETIME h FIELDS 1 f", "HPEXPIRETIME h FIELDS 1 f",
        "HPERSIST h FIELDS 1 f", "HSCAN h 0 NOVALUES", "CLIENT KILL MAXAGE 9", "XREAD STREAMS s +",
    ],
    "8.0": ["HGETDEL h FIELDS 1 f", "HGETEX h EX 9 FIELDS 1 f", "HSETEX h EX 9 FIELDS 1 f v"],
    "8.2": [
        "XACKDEL s g ACKED IDS 1 1-1", "XDELEX s DELREF IDS 1 1-1", "XADD s KEEPREF * f v",
        "XTRIM s MAXLEN 1 ACKED",
        "BITOP DIFF d a b", "BITOP DIFF1 d a b", "BITOP ANDOR d a b", "BITOP ONE d a b",
    ],
    "8.4": [
        "SET a 1 IFEQ 2", "SET a 1 IFDNE 0123456789abcdef", "DELEX a IFEQ 1", "DIGEST a", "MSETEX 1 a 1 EX 9",
        "XREADGROUP GROUP g c CLAIM 9 STREAMS s >",
    ],
    "8.6": ["XADD s IDMP p i * f v", "XADD s IDMPAUTO p * f v"],
    "8.8": ["INCREX a EX 9", "XNACK s g FAIL IDS 1 1-1"],
}  # fmt: skip
"""Requests that a version added and that libraries send, without those of modules and new types."""


def is_known(line: str) -> bool:
    args = line.encode().split()
    try:
        row = find(args)
        if row.check is not None:
            row.check(args)
    except CommandError:
        return False
    return True


def number(version: str) -> tuple[int, ...]:
    return tuple(map(int, version.split(".")[:2]))


def test_everything_up_to_the_reported_version_is_there() -> None:
    for version, lines in NEEDED.items():
        if number(version) <= number(REDIS_VERSION):
            assert [line for line in lines if not is_known(line)] == [], version


def test_next_version_lacks_something() -> None:
    """Otherwise a higher version must be reported."""
    following = next(lines for version, lines in NEEDED.items() if number(version) > number(REDIS_VERSION))
    assert not all(map(is_known, following))
