"""Models of the job libraries: requests with the keys and arguments of the real ones, and shorter scripts.

The rows `backlog-*` of `python -m tests.applications.table` check the same with the real libraries.
Each method returns a list of commands. Several commands are one transaction.
"""

import json
from random import Random


def words(*args):
    return [each if isinstance(each, bytes) else str(each).encode() for each in args]


def script(text, keys, *argv):
    return [words("EVAL", text, len(keys), *keys, *argv)]


def payload(number, size):
    return Random(number).randbytes(size // 2).hex()


class Model:
    """One queue. `prefix` is an unusual prefix of the library's keys."""

    nothing = None
    """The reply to a fetch that finds no job."""
    watches = False

    def __init__(self, name="mail", prefix=""):
        self.name = name
        self.prefix = prefix

    def declare(self):
        return []

    def reserve(self, job):
        return []


class Celery(Model):
    def add(self, number, size, **headers):
        message = {
            "body": payload(number, size),
            "headers": {"id": str(number), "retries": 0, "parent_id": None, **headers},
            "properties": {"delivery_info": {"routing_key": self.name}, "delivery_tag": str(number)},
        }
        return [words("LPUSH", self.prefix + self.name, json.dumps(message))]

    def declare(self):
        binding = f"{self.name}\x06\x16\x06\x16{self.name}"
        return [words("SADD", f"{self.prefix}_kombu.binding.{self.name}", binding)]

    def fetch(self, number):
        return [words("BRPOP", self.prefix + self.name, f"{self.prefix}{self.name}\x06\x163", 1)]

    def reserve(self, number):
        return [
            words("ZADD", self.prefix + "unacked_index", 1, number),
            words("HSET", self.prefix + "unacked", number, '[{"body": ""}]'),
        ]

    def retry(self, number):
        return self.add(number, 10, retries=1)

    def finish(self, number, result=""):
        return [
            words("ZREM", self.prefix + "unacked_index", number),
            words("HDEL", self.prefix + "unacked", number),
            words("SETEX", f"{self.prefix}celery-task-meta-{number}", 86400, result),
        ]


class RQ(Model):
    def key(self, rest):
        return f"{self.prefix or 'rq:'}{rest}"

    def declare(self):
        return [words("SADD", self.key("queues"), self.key(f"queue:{self.name}"))]

    def add(self, number, size):
        job = self.key(f"job:{number}")
        return [
            words("HSET", job, "status", "queued"),
            words("HSET", job, "created_at", number, "data", payload(number, size), "origin", self.name),
            words("RPUSH", self.key(f"queue:{self.name}"), number),
        ]

    def fetch(self, number):
        queue = self.key(f"queue:{self.name}")
        return [words("BLMOVE", queue, f"{queue}:intermediate", "LEFT", "RIGHT", 405)]

    def reserve(self, number):
        return [
            words("ZADD", self.key(f"wip:{self.name}"), 1, number),
            words("HSET", self.key(f"job:{number}"), "status", "started"),
            words("LREM", self.key(f"queue:{self.name}:intermediate"), 1, number),
        ]

    def retry(self, number):
        return self.add(number, 10)

    def finish(self, number, result=""):
        return [
            words("HINCRBY", self.key("worker:one"), "successful_job_count", 1),
            words("XADD", self.key(f"results:{number}"), "*", "value", result),
            words("ZREM", self.key(f"wip:{self.name}"), number),
        ]


class Dramatiq(Model):
    nothing = []  # noqa: RUF012
    NOW_MS = 9_000
    DISPATCH = """
        local queue, acks = KEYS[1] .. ':' .. ARGV[3], KEYS[1] .. ':__acks__.' .. ARGV[4] .. '.' .. ARGV[3]
        redis.call('zadd', KEYS[1] .. ':__heartbeats__', ARGV[2], ARGV[4])
        if ARGV[1] == 'enqueue' then
            redis.call('hset', queue .. '.msgs', ARGV[9], ARGV[10])
            return redis.call('rpush', queue, ARGV[9])
        elseif ARGV[1] == 'fetch' then
            return {redis.call('sadd', acks, redis.call('lpop', queue))}
        end
        redis.call('srem', acks, ARGV[9])
        return redis.call('hdel', queue .. '.msgs', ARGV[9])"""

    def call(self, command, process, *args):
        namespace = self.prefix.removesuffix(":") or "dramatiq"
        return script(
            self.DISPATCH, [namespace], command, self.NOW_MS, self.name, process, 60, 1, 0, 100, *args
        )

    def add(self, number, size, process="web", created_ms=NOW_MS):
        message = {"kwargs": {"retries": 3, "data": payload(number, size)}, "options": {}}
        text = json.dumps(message | {"message_timestamp": created_ms}, separators=(",", ":"))
        return self.call("enqueue", process, number, text)

    def fetch(self, number):
        return self.call("fetch", "worker", 1)

    def retry(self, number):
        return self.call("enqueue", "worker", f"again{number}", '{"options":{"retries":1}}')

    def finish(self, number, result=""):
        return self.call("ack", "worker", number)


class BullMQ(Model):
    nothing = [0, 0, 0, 0]  # noqa: RUF012

    def keys(self, names):
        return [f"{self.prefix or 'bull:'}{self.name}:{each}" for each in names.split(" ")]

    def declare(self):
        return [words("HSET", *self.keys("meta"), "opts.maxLenEvents", 10_000)]

    def add(self, number, size):
        text = """redis.call('incr', KEYS[3]) redis.call('hset', KEYS[4], 'data', ARGV[2])
            return redis.call('lpush', KEYS[1], ARGV[1])"""
        return script(text, self.keys(f"wait meta id {number}"), number, payload(number, size))

    def fetch(self, number):
        text = "return {redis.call('rpoplpush', KEYS[1], KEYS[2])}"
        return script(text, self.keys("wait active stalled limiter"), *self.keys(""), 1, "")

    def reserve(self, number):
        return [words("SET", *self.keys(f"{number}:lock"), "token")]

    def retry(self, number):
        text = "return redis.call('lpush', KEYS[2], ARGV[1])"
        return script(text, self.keys("active wait stalled"), number)

    def finish(self, number, result="", fetches=0):
        text = """redis.call('hset', KEYS[6], 'returnvalue', ARGV[4]) redis.call('lrem', KEYS[2], 1, ARGV[1])
            return ARGV[6] == '1' and redis.call('rpoplpush', KEYS[1], KEYS[2]) or 0"""
        keys = self.keys(f"wait active stalled limiter completed {number}")
        return script(text, keys, number, 1, "returnvalue", result, "completed", fetches)


class Sidekiq(Model):
    def declare(self):
        return [words("SADD", self.prefix + "queues", self.name)]

    def job(self, number, size, **more):
        job = {
            "args": [payload(number, size)],
            "jid": number,
            "created_at": 5.0,
            "enqueued_at": 5.001,
            **more,
        }
        return json.dumps(job, separators=(",", ":"))

    def add(self, number, size, **more):
        return [words("LPUSH", f"{self.prefix}queue:{self.name}", self.job(number, size, **more))]

    def fetch(self, number):
        return [words("BRPOP", f"{self.prefix}queue:{self.name}", 2)]

    def reserve(self, number):
        identity = "host:17:0123456789ab"
        return [
            words("SADD", self.prefix + "processes", identity),
            words("HSET", self.prefix + identity, "beat", 1),
        ]

    def retry(self, number):
        return [words("ZADD", self.prefix + "retry", 1, self.job(number, 10, retry_count=0))]

    def finish(self, number, result=""):
        return [words("INCRBY", self.prefix + "stat:processed", 1)]


class Arq(Model):
    watches = True

    def add(self, number, size):
        return [
            words("PSETEX", f"arq:job:{number}", 86_400_000, payload(number, size)),
            words("ZADD", self.prefix + self.name, number, number),
        ]

    def fetch(self, number):
        return [words("PSETEX", f"arq:in-progress:{number}", 310_000, 1), words("PING")]

    def reserve(self, number):
        return [words("GET", f"arq:job:{number}"), words("INCR", f"arq:retry:{number}")]

    def retry(self, number):
        return [words("ZINCRBY", self.prefix + self.name, 1000, number)]

    def finish(self, number, result=""):
        return [
            words("SET", f"arq:result:{number}", result),
            words("ZREM", self.prefix + self.name, number),
            words("DEL", f"arq:in-progress:{number}", f"arq:job:{number}"),
        ]


class SAQ(Model):
    def key(self, rest):
        return f"saq:{self.prefix}{self.name}:{rest}"

    def id(self, number):
        return f"saq:job:{self.prefix}{self.name}:{number}"

    def add(self, number, size):
        text = """redis.call('set', KEYS[2], ARGV[1]) redis.call('zadd', KEYS[1], 0, KEYS[2])
            return redis.call('rpush', KEYS[3], KEYS[2])"""
        keys = self.key("incomplete"), self.id(number), self.key("queued")
        return script(text, keys, payload(number, size), 0)

    def fetch(self, number):
        return [words("BLMOVE", self.key("queued"), self.key("active"), "LEFT", "RIGHT", 0)]

    def reserve(self, number):
        return [words("SET", self.id(number), "active")]

    def retry(self, number):
        return [
            words("LREM", self.key("active"), 1, self.id(number)),
            words("RPUSH", self.key("queued"), self.id(number)),
        ]

    def finish(self, number, result=""):
        return [
            words("LREM", self.key("active"), 1, self.id(number)),
            words("ZREM", self.key("incomplete"), self.id(number)),
            words("SETEX", self.id(number), 600, result),
        ]


MODELS = Celery, RQ, Dramatiq, BullMQ, Sidekiq, Arq, SAQ
