"""A removal deletes all of one job, and nothing if the job has moved."""

import base64
import json

import pytest

from ironkv.modules.queues.state.jobs.decoders import find_removal
from ironkv.modules.queues.state.jobs.job import NotRemovable
from ironkv.modules.queues.state.view import Place
from tests.modules.queues.jobs.stored import Keys
from tests.support.real_jobs import SHOPS

HELD = {("Celery", "delayed"), ("Dramatiq", "delayed"), *((library, "running") for library in SHOPS)}
STAGES = [(library, stage) for library, shop in SHOPS.items() for stage in shop.stages]


def traces(keys, names):
    """Return the keys that mention one of these names."""
    readers = {
        b"string": ["GET"], b"list": ["LRANGE", 0, -1], b"hash": ["HGETALL"], b"set": ["SMEMBERS"],
        b"zset": ["ZRANGE", 0, -1], b"stream": ["XRANGE", "-", "+"],
    }  # fmt: skip
    found = set()
    for key in keys.call("KEYS", "*"):
        command, *rest = readers[keys.ask([b"TYPE", key])[1:-2]]
        content = key + keys.ask([command.encode(), key, *(str(each).encode() for each in rest)])
        if any(name in content for name in names):
            found.add(key)
    return found


@pytest.mark.parametrize(("library", "stage"), [each for each in STAGES if each not in HELD])
def test_nothing_of_the_job_is_left_and_all_others_stay(library, stage):
    shop = SHOPS[library]
    for position in range(2 if stage == "waiting" else 1):
        keys = Keys.of_shop(shop.place)
        wanted = {each: keys.jobs(shop.place, each) for each in shop.stages}
        job = keys.listing(shop.place, stage).jobs[position]
        names = job.id.encode(), job.entry.value
        assert traces(keys, names)
        assert keys.call(*keys.removal(shop.place, stage, position)) == 1
        assert traces(keys, names) <= {b"bull:mail:events"}  # the library's log, which now has `removed`
        del wanted[stage][position]
        assert {each: keys.jobs(shop.place, each) for each in shop.stages} == wanted
        assert find_removal(keys.reader(), shop.place, stage, job.handle) is None


@pytest.mark.parametrize(("library", "stage"), sorted(HELD))
def test_a_job_that_a_worker_holds_cannot_be_removed(library, stage):
    place = SHOPS[library].place
    assert [job.handle for job in Keys.of_shop(place).listing(place, stage).jobs] == [None]


@pytest.mark.parametrize(
    ("library", "stage", "move"),
    [
        ("Celery", "waiting", "RPOP mail"),
        ("RQ", "waiting", "LPOP rq:queue:mail"),
        ("RQ", "waiting", "SADD rq:job:{id}:dependents child"),
        ("Dramatiq", "waiting", "LPOP dramatiq:mail"),
        ("BullMQ", "waiting", "LMOVE bull:mail:wait bull:mail:active RIGHT LEFT"),
        ("BullMQ", "waiting", "SET bull:mail:de:receipt another"),
        ("Sidekiq", "delayed", "ZPOPMIN schedule"),
        ("arq", "waiting", "SET arq:in-progress:{id} 1"),
        ("arq", "failed", "SET arq:result:{id} another"),
        ("SAQ", "delayed", "ZADD saq:mail:incomplete 0 saq:job:mail:{id}"),
        ("Taskiq", "waiting", "XREADGROUP GROUP taskiq one COUNT 1 STREAMS mail >"),
        ("Taskiq", "waiting", "XREADGROUP GROUP taskiq one COUNT 1 NOACK STREAMS mail >"),
        ("Taskiq", "waiting", "DEL mail"),
    ],
)
def test_nothing_changes_if_the_job_moves_just_before(library, stage, move):
    place = SHOPS[library].place
    keys = Keys.of_shop(place)
    script = keys.removal(place, stage)
    keys.call(*move.format(id=keys.jobs(place, stage)[0]["id"]).split())
    before = keys.contents()
    assert keys.call(*script) == 0
    assert keys.contents() == before


def test_a_new_job_with_the_same_id_is_another_job():
    keys = Keys.of_shop(place := SHOPS["BullMQ"].place)
    handle = keys.listing(place).jobs[0].handle
    keys.call("HSET", "bull:mail:order-1043", "data", "{}")
    assert find_removal(keys.reader(), place, "waiting", handle) is None


@pytest.mark.parametrize(
    ("library", "commands", "reason"),
    [
        ("RQ", ["SADD rq:job:{id}:dependents child"], "other jobs depend"),
        ("BullMQ", ["HSET bull:mail:{id} parentKey p", "SADD p:dependencies bull:mail:{id}"], "flow"),
        (
            "BullMQ",
            [
                "RPUSH bull:mail:wait repeat:a:5",
                "HSET bull:mail:repeat:a:5 rjk a",
                "ZADD bull:mail:repeat 5 a",
            ],
            "scheduler",
        ),
    ],
)
def test_a_job_that_others_need_is_left_to_the_library(library, commands, reason):
    keys = Keys.of_shop(place := SHOPS[library].place)
    for command in commands:
        keys.call(*command.format(id=keys.jobs(place)[0]["id"]).split())
    with pytest.raises(NotRemovable, match=reason):
        keys.removal(place)


def test_a_deferred_job_of_rq_leaves_its_parent():
    keys = Keys()
    keys.call("ZADD", "rq:deferred:mail", "+inf", "child")
    keys.call("HSET", "rq:job:child", "dependency_ids", json.dumps(["parent"]))
    keys.call("SADD", "rq:job:parent:dependents", "child")
    keys.call("SADD", "rq:job::child:dependencies", "parent")
    assert keys.call(*keys.removal(Place("RQ", 0, b"mail", b"rq:"), "delayed")) == 1
    assert not keys.contents()


@pytest.mark.parametrize("end", ["left", "right", "min", "max"])
def test_a_huge_job_is_known_by_its_ends(end):
    keys = Keys()
    is_list = end in ("left", "right")
    place = Place("list" if is_list else "sorted set", 0, b"jobs", detail=end.encode())
    for name in "abcd":
        keys.call(*(["RPUSH", "jobs"] if is_list else ["ZADD", "jobs", 0]), name * 300_000)
    first, second, *rest = [job["arguments"][0] for job in keys.jobs(place)]
    script = keys.removal(place, position=1)
    assert [keys.call(*script), keys.call(*script)] == [1, 0]
    assert [job["arguments"][0] for job in keys.jobs(place)] == [first, *rest] != [first, second, *rest]


def rq_id_queued_again(older, newer, status, origin="mail"):
    """Return the keys that RQ leaves if an id is queued while it is still in the key `older`."""
    keys = Keys()
    for key in (older, newer):
        keys.call(*(["RPUSH", key] if "queue" in key else ["ZADD", key, 2_000_000_000]), "sync")
    keys.call("HSET", "rq:job:sync", "status", status, "origin", origin, "description", "shop.sync()")
    return keys


@pytest.mark.parametrize(
    ("stage", "state"),
    [
        ("failed", ("rq:failed:mail", "rq:queue:mail", "queued")),
        ("failed", ("rq:failed:mail", "rq:scheduled:mail", "scheduled")),
        ("failed", ("rq:failed:mail", "rq:finished:mail", "finished")),
        ("delayed", ("rq:queue:mail", "rq:scheduled:mail", "scheduled")),
        ("waiting", ("rq:scheduled:mail", "rq:queue:mail", "queued")),
        ("waiting", ("rq:queue:mail", "rq:queue:mail", "queued")),
        ("waiting", ("rq:queue:mail", "rq:wip:mail", "started")),
        ("waiting", ("rq:queue:mail", "rq:queue:other", "queued", "other")),
    ],
)
def test_the_data_stays_if_rq_has_another_job_of_that_id(stage, state):
    keys = rq_id_queued_again(*state)
    assert keys.call(*keys.removal(SHOPS["RQ"].place, stage)) == 1
    assert len(traces(keys, [b"sync"])) == 2
    assert keys.call("EXISTS", "rq:job:sync")


def test_an_id_of_rq_that_is_queued_again_just_before_keeps_its_data():
    keys = rq_id_queued_again("rq:finished:mail", "rq:failed:mail", "failed")
    script = keys.removal(SHOPS["RQ"].place, "failed")
    keys.call("HSET", "rq:job:sync", "status", "queued")
    assert keys.call(*script) == 0
    keys.call("HSET", "rq:job:sync", "status", "failed")
    assert (keys.call(*script), keys.contents()) == (1, {})


@pytest.mark.parametrize(
    ("chain", "group", "reason"), [([{"task": "b"}], None, "chain"), (None, "g", "chord")]
)
def test_a_job_in_a_workflow_of_celery_is_left_to_the_library(chain, group, reason):
    body = base64.b64encode(json.dumps([[], {}, {"chain": chain}]).encode()).decode()
    job = {"body": body, "headers": {"task": "a", "group": group}, "properties": {"delivery_tag": "t"}}
    keys = Keys()
    keys.call("LPUSH", "mail", json.dumps(job))
    with pytest.raises(NotRemovable, match=reason):
        keys.removal(SHOPS["Celery"].place._replace(db=0))
