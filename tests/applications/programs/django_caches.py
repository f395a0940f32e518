"""Django's own cache backend for Redis, or django-redis. `REMEDY` takes pipelines without MULTI."""

import sys

import django
import ledger
import redis
from django.conf import settings
from django.core.cache import cache
from django.core.cache.backends.redis import RedisCache, RedisCacheClient


class WithoutMulti(redis.Redis):
    def pipeline(self, transaction=True, shard_hint=None):
        return super().pipeline(False, shard_hint)


class ShardedCacheClient(RedisCacheClient):
    def __init__(self, *args, **options):
        super().__init__(*args, **options)
        self._client = WithoutMulti


class ShardedCache(RedisCache):
    def __init__(self, server, params):
        super().__init__(server, params)
        self._class = ShardedCacheClient


is_own = sys.argv[1] == "own"
if is_own:
    chosen = {"BACKEND": "__main__.ShardedCache" if ledger.HAS_REMEDY else "__main__.RedisCache"}
else:
    options = {"REDIS_CLIENT_CLASS": "__main__.WithoutMulti"} if ledger.HAS_REMEDY else {}
    chosen = {"BACKEND": "django_redis.cache.RedisCache", "OPTIONS": options}
settings.configure(CACHES={"default": {"LOCATION": ledger.URL, "KEY_PREFIX": sys.argv[1], **chosen}})
django.setup()

items = {f"item:{number}": number for number in range(20)}
cache.set("jobs", 0, timeout=None)
for job in ledger.numbers():
    cache.set("n", 1)
    assert (cache.add("n", 2), cache.incr("n", 4), cache.touch("n", 60)) == (False, 5, True)
    cache.set_many(items, timeout=60)
    assert cache.get_many(items) == items
    cache.delete_many([*items][:10])
    assert len(cache.get_many(items)) == 10
    if not is_own:
        with cache.lock("lock", timeout=30):
            cache.delete_pattern("item:*", itersize=1_000)
        assert cache.get_many(items) == {}
    ledger.record(cache.incr("jobs"))
    assert cache.get("jobs") == job
