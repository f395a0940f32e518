"""Commands that are newer than Redis 7.2 work alike in all places, and survive restarts and failovers.

The places are the leader, a follower that forwards, transactions and scripts.
"""

import pytest

from ironkv.admin.client.connection import encode
from ironkv.state.keyspace import slot_codec
from tests.support.virtual_cluster import Client, Maker

LINES = """
SET a 1 | SET a 2 IFEQ 1 | SET a 3 IFEQ 1 | SET a 3 IFNE 2 GET | SET a 4 IFDNE 0123456789abcdef EX 100
DIGEST a | TTL a | SET b 1 IFEQ 1 | DELEX a IFEQ 5 | DELEX a IFNE 5 | SET a x | DELIFEQ a y | DELIFEQ a x
MSETEX 2 b 1 c 2 PX 500000 | MSETEX 2 b 3 d 3 NX | MSETEX 2 b 3 c 3 XX KEEPTTL | MGET b c d | PTTL c
INCREX n | INCREX n BYINT 5 UBOUND 4 | INCREX n BYINT 9 UBOUND 4 SATURATE EX 100 ENX | TTL n
INCREX f BYFLOAT 1.5 | SET x abc | SET y abd | SET z b | BITOP DIFF o x y z | GET o | BITOP DIFF1 o x y z
GET o | BITOP ANDOR o x y z | GET o | BITOP ONE o x y z | GET o
HSET h f 1 g 2 k 3 | HSETEX h PX 100000 FIELDS 1 f 9 | HSETEX h FNX FIELDS 1 f 8
HEXPIRE h 100 NX FIELDS 2 f g | HPEXPIRE h 100000 FIELDS 1 k | HEXPIREAT h 9999999999 FIELDS 1 k
HPEXPIREAT h 9999999999999 FIELDS 1 g | HTTL h FIELDS 3 f g none | HPTTL h FIELDS 1 f
HEXPIRETIME h FIELDS 1 k | HPEXPIRETIME h FIELDS 1 g | HPERSIST h FIELDS 2 f g
HGETEX h PX 50000 FIELDS 1 f | HGETDEL h FIELDS 2 g none | HGETALL h
XADD s 1-1 a 1 | XADD s 2-1 a 2 | XADD s 3-1 a 3 | XADD s 4-1 a 4 | XGROUP CREATE s g 0
XGROUP CREATE s g2 0 | XREADGROUP GROUP g c STREAMS s > | XREADGROUP GROUP g2 c COUNT 1 STREAMS s >
XREADGROUP GROUP g d COUNT 2 CLAIM 0 STREAMS s > | XACKDEL s g ACKED IDS 2 1-1 2-1
XDELEX s DELREF IDS 1 3-1 | XDELEX s KEEPREF IDS 2 4-1 9-1 | XADD s DELREF MAXLEN 1 5-1 b 1
XTRIM s MAXLEN 0 ACKED | XPENDING s g | XRANGE s - +
RPUSH l 1 2 3 | LMOVEM l m LEFT RIGHT COUNT 2 OBO | SADD s1 a b | SADD s2 b c | SUNIONCARD 2 s1 s2
"""


def replies(client: Client, way: str) -> dict[str, object]:
    """Run all lines, and return the reply to each."""
    found: dict[str, object] = {}
    for number, line in enumerate(LINES.strip().replace("\n", " | ").split(" | ")):
        if way == "script":
            client.raw(encode(["EVAL", "return redis.call(unpack(ARGV))", "0", *line.split()]))
            client.node.cluster.settle()
            (reply,) = client.take()
        elif way == "transaction":
            ((reply,),) = client.ask("MULTI", line, "EXEC")[2:]
        else:
            (reply,) = client.ask(line)
        assert not str(reply).startswith("-"), f"{line}: {reply}"
        found[f"{number} {line}"] = reply
    return found


@pytest.mark.slow
@pytest.mark.parametrize("way", ["plain", "transaction", "script"])
def test_newer_commands_reply_alike_everywhere(make_cluster: Maker, way: str) -> None:
    cluster = make_cluster(on_follower_write="forward").boot()
    leader = cluster.elect("node1")
    expected = replies(leader.client(), "plain")
    for name in ("node1", "node2"):
        client = cluster.nodes[name].client()
        client.ask("FLUSHALL")
        assert replies(client, way) == expected
    cluster.advance(1_000)

    def states() -> set[bytes]:
        return {slot_codec.digest_of_keyspace(node.keyspace) for node in cluster.nodes.values()}

    before = states()
    assert len(before) == 1
    for name in cluster.names:
        cluster.crash(name)
    cluster.boot().elect("node2")
    cluster.advance(1_000)
    assert states() == before
