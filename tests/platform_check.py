"""Command that runs three nodes on this Python: writes, a script, a snapshot, a failover and a restart.

It needs only IronKV's own dependencies: `python -m tests.platform_check`.
"""

import platform

from ironkv.testing import Cluster

SCRIPT = "local n = 0 for i = 1, 3e6 do n = n + i end return redis.call('INCRBY', KEYS[1], ARGV[1])"
"""A script that runs long enough to move to a thread."""
LARGE = b"x" * (1 << 20)


def main() -> None:
    with Cluster(settings={"raft": {"election_timeout_ms": 1_000}}) as cluster:
        leader = cluster.wait_for_leader()
        with leader.connect() as client:
            for count in range(1, 101):
                assert client.call("INCR", "counter") == count
            assert client.call("SET", "large", LARGE) == "OK"
            assert client.call("SAVE") == "OK"
            assert client.call("EVAL", SCRIPT, 1, "counter", 10) == 110
        leader.kill()
        cluster.wait_for_leader(other_than=leader)
        cluster.write("SET", "after", "failover")
        cluster.kill_all()
        cluster.start()
        for node in cluster.nodes:
            with node.connect() as client:
                assert client.call("MGET", "counter", "large", "after") == [b"110", LARGE, b"failover"]
                assert client.call("INFO", "everything")
            assert "Traceback" not in node.log_tail(1_000), node.log_tail(1_000)
    print(f"three nodes work on Python {platform.python_version()}, {platform.platform()}")


if __name__ == "__main__":
    main()
