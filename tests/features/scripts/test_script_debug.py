"""SCRIPT DEBUG: a client that has asked for a debugger must not run its script for real."""

import pytest

from tests.support.virtual_cluster import Maker

DELETE = "EVAL return(redis.call('DEL','k')) 0"


@pytest.mark.slow
@pytest.mark.parametrize("node", ["node1", "node2"])
@pytest.mark.parametrize(
    "chunks",
    [
        [["SCRIPT DEBUG yes"], [DELETE]],
        [["SET other 1", "script debug SYNC", "SET other 2", DELETE]],
        [["SCRIPT DEBUG YES"], ["MULTI", DELETE, "EXEC"]],
        [["MULTI", "SCRIPT DEBUG YES", DELETE, "EXEC"]],
        [["ACL SETUSER u on nopass ~* +@all -script"], ["AUTH u x"], ["SCRIPT DEBUG YES"], [DELETE]],
    ],
    ids=["alone", "pipeline", "before MULTI", "in MULTI", "NOPERM"],
)
def test_a_script_does_not_run_after_a_request_to_debug(
    make_cluster: Maker, node: str, chunks: list[list[str]]
) -> None:
    cluster = make_cluster(on_follower_write="forward").boot()
    cluster.elect("node1").client().ask("SET k 1")
    client = cluster.nodes[node].client()
    for chunk in chunks:
        client.send(*chunk)
        cluster.advance(100)
    assert client.take()[-1].startswith(("-ERR the script was not run", "-EXECABORT"))
    assert client.ask("GET k") == [b"1"]
    client.send("AUTH default x", "SCRIPT DEBUG NO", DELETE)
    cluster.advance(100)
    assert client.take()[-1] == 1
