"""redis-py, synchronous: its default RESP3, pipelines, transactions, locks, scripts, streams, pub/sub."""

import sys
import threading

import redis
from redis.cache import CacheConfig


def transactions(r: redis.Redis) -> None:
    """Run the documentation's optimistic transfer in four threads. The sum of both must not change."""
    r.mset({"account:a": 100, "account:b": 0})

    def transfer(pipe: redis.client.Pipeline) -> None:
        left = int(pipe.get("account:a"))
        right = int(pipe.get("account:b"))
        pipe.multi()
        pipe.set("account:a", left - 1)
        pipe.set("account:b", right + 1)

    def run() -> None:
        for _ in range(10):
            r.transaction(transfer, "account:a", "account:b")

    threads = [threading.Thread(target=run) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    left = r.mget("account:a", "account:b")
    assert left == ["60", "40"], left


def pipelines(r: redis.Redis) -> None:
    with r.pipeline(transaction=False) as pipe:
        for i in range(1_000):
            pipe.rpush("list", i)
        assert pipe.execute() == list(range(1, 1_001))
    with r.pipeline() as pipe:
        pipe.hset("hash", mapping={"a": 1, "b": 2}).hgetall("hash").zadd("z", {"m": 1.5}).incr("hash")
        *replies, fault = pipe.execute(raise_on_error=False)
        assert replies == [2, {"a": "1", "b": "2"}, 1], replies
        assert isinstance(fault, redis.ResponseError), fault
    assert r.zrange("z", 0, -1, withscores=True) == [["m", 1.5]]
    assert sorted(r.scan_iter("account:*")) == ["account:a", "account:b"]


def locks(r: redis.Redis) -> None:
    lock = r.lock("lock", timeout=30)
    assert lock.acquire(blocking=False)
    assert not r.lock("lock", timeout=30).acquire(blocking=False)
    assert lock.extend(10, replace_ttl=True)
    assert 0 < r.pttl("lock") <= 10_000
    lock.release()
    counted = {"inside": 0, "all": 0}

    def enter() -> None:
        for _ in range(5):
            with r.lock("lock", timeout=30, sleep=0.005):
                counted["inside"] += 1
                assert counted["inside"] == 1
                counted["all"] += 1
                counted["inside"] -= 1

    threads = [threading.Thread(target=enter) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert counted["all"] == 20
    try:
        lock.release()
    except redis.exceptions.LockError:
        return
    raise AssertionError("a lock that is not held was released")


def publishing(r: redis.Redis) -> None:
    with r.pubsub() as listener:
        listener.subscribe("news")
        listener.psubscribe("wea*")
        assert [listener.get_message(timeout=10)["type"] for _ in range(2)] == ["subscribe", "psubscribe"]
        assert r.publish("news", "one") == 1
        assert r.publish("weather", "two") == 1
        assert [listener.get_message(timeout=10)["data"] for _ in range(2)] == ["one", "two"]
        assert r.pubsub_numsub("news") == [("news", 1)]


def streams(r: redis.Redis) -> None:
    ids = [r.xadd("stream", {"n": i}) for i in range(5)]
    assert r.xgroup_create("stream", "group", "0")
    read = r.xreadgroup("group", "me", {"stream": ">"}, count=3)
    assert [i for i, _ in read["stream"][0]] == ids[:3], read
    assert r.xack("stream", "group", ids[0]) == 1
    assert r.xpending("stream", "group")["pending"] == 2
    claimed = r.xautoclaim("stream", "group", "you", 0)
    assert [i for i, _ in claimed[1]] == ids[1:3], claimed
    assert r.xinfo_stream("stream")["length"] == 5


def functions(r: redis.Redis) -> None:
    body = "function(keys, args) return redis.call('INCRBY', keys[1], args[1]) end"
    text = f"#!lua name=adding\nredis.register_function('add', {body})"
    assert r.function_load(text, replace=True) == "adding"
    assert r.fcall("add", 1, "sum", 5) >= 5
    assert "add" in str(r.function_list(library="a*", withcode=True))
    assert r.function_delete("adding")


def scripts(r: redis.Redis) -> None:
    add = r.register_script("return redis.call('INCRBY', KEYS[1], ARGV[1]) + cjson.decode('[7]')[1]")
    assert add(keys=["counter"], args=[5]) == 12
    assert r.script_exists(add.sha) == [True]


def rate_limits(r: redis.Redis) -> None:
    """Allow five requests in a window of a minute, which begins with the first one."""
    limit = ("INCREX", "requests", "UBOUND", 5, "EX", 60, "ENX")
    assert [r.execute_command(*limit)[1] for _ in range(7)] == [1, 1, 1, 1, 1, 0, 0]
    assert 0 < r.ttl("requests") <= 60


def monitoring(r: redis.Redis) -> None:
    with r.monitor() as shown:
        r.set("watched", 1)
        assert any("watched" in shown.next_command()["command"] for _ in range(1_000))


def caching(r: redis.Redis) -> None:
    """Read from the cache in this process. The server invalidates it before it acknowledges a change."""
    cached = redis.from_url(sys.argv[1], decode_responses=True, protocol=3, cache_config=CacheConfig())
    for value in map(str, range(100)):
        r.set("cached", value)
        hits = [cached.get("cached") for _ in range(3)]
        assert hits == [value] * 3, (hits, value)
    cache = cached.get_cache()
    assert cache is not None
    # The FLUSHDB of another program in this cluster may empty the cache at any time.
    assert any(cached.get("cached") and cache.size == 1 for _ in range(10))
    r.flushdb()
    assert cached.get("cached") is None
    cached.close()


def blocking(r: redis.Redis) -> None:
    threading.Thread(target=lambda: r.lpush("queue", "job")).start()
    assert list(r.blpop(["queue"], timeout=30)) == ["queue", "job"]
    assert r.blpop(["queue"], timeout=0.05) is None


url = sys.argv[1]
for protocol in (3, 2):
    r = redis.from_url(url, decode_responses=True, protocol=protocol, client_name="redis-py")
    r.flushdb()
    assert r.client_info()["resp"] == str(protocol), r.client_info()
    parts = [transactions, locks, scripts, functions, blocking]
    if protocol == 3:
        parts += [pipelines, publishing, streams, monitoring, caching, rate_limits]
    for part in parts:
        part(r)
    info = r.info()
    assert info["role"] == "master", info["role"]
    assert int(info["redis_version"].split(".")[0]) >= 7
    r.close()
