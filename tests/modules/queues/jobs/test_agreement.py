"""The table of queues and the list of jobs agree, with live and with dead workers."""

import pytest

from ironkv.modules.queues.cli.listing import queues_in
from ironkv.modules.queues.state.jobs import reader
from tests.modules.queues.jobs.stored import Keys
from tests.support.real_jobs import SHOPS

DEAD = "held by a dead worker"


def listed_as_counted(keys, stages=("waiting", "running")):
    """Return the jobs of the only queue by stage, after comparing their numbers with the table."""
    (queue,) = queues_in(keys.keyspace)
    listed = {stage: keys.listing(queue.place, stage, dead=queue.dead_holders).jobs for stage in stages}
    counted = {stage: figure for stage in listed if (figure := getattr(queue.row, stage)) is not None}
    assert counted == {stage: len(listed[stage]) for stage in counted}
    return listed


def ids(jobs):
    return [job.id for job in jobs]


@pytest.mark.parametrize("library", SHOPS)
def test_each_figure_counts_the_jobs_that_it_leads_to(library):
    shop = SHOPS[library]
    keys = Keys.of_shop(shop.place)
    assert [each.place for each in queues_in(keys.keyspace)] == [shop.place]
    listed_as_counted(keys, shop.stages)


@pytest.mark.parametrize("library", ["RQ", "Dramatiq", "BullMQ", "SAQ", "Taskiq"])
def test_the_job_of_a_dead_worker_is_the_first_waiting_one(library):
    shop = SHOPS[library]
    keys = Keys.of_shop(shop.place)
    for key in keys.call("KEYS", "rq:worker:*") + keys.call("KEYS", "bull:*:lock"):
        keys.call("DEL", key)
    keys.keyspace.advance(keys.now_ms + 600_000)
    listed = listed_as_counted(keys, shop.stages)
    first, *others = listed["waiting"]
    assert (first.arguments, first.handle, listed["running"]) == (shop.arguments.format(1042), None, [])
    assert first.note.startswith(DEAD)
    assert not any(DEAD in job.note for job in others)


def rq(keys):
    keys.call("SADD", "rq:queues", "rq:queue:q")
    keys.call("RPUSH", "rq:queue:q", "next")
    keys.call("ZADD", "rq:wip:q", 1, "runs:a", 2, "left:b")
    keys.call("SADD", "rq:workers:q", "rq:worker:live", "rq:worker:killed")
    keys.call("HSET", "rq:worker:live", "state", "busy")
    keys.call("HSET", "rq:job:runs", "worker_name", "live")
    keys.call("HSET", "rq:job:left", "worker_name", "killed")


def bullmq(keys):
    keys.call("HSET", "bull:q:meta", "version", "bullmq:6")
    keys.call("LPUSH", "bull:q:wait", "next")
    keys.call("LPUSH", "bull:q:active", "runs", "left")
    keys.call("SET", "bull:q:runs:lock", 1)


def dramatiq(keys):
    keys.call("HSET", "dramatiq:q.msgs", "next", "", "runs", "", "left", "")
    keys.call("RPUSH", "dramatiq:q", "next")
    keys.call("ZADD", "dramatiq:__heartbeats__", keys.now_ms, "live", 1, "killed")
    keys.call("SADD", "dramatiq:__acks__.live.q", "runs")
    keys.call("SADD", "dramatiq:__acks__.killed.q", "left")


@pytest.mark.parametrize("fill", [rq, bullmq, dramatiq])
def test_one_worker_lives_and_one_is_dead(fill):
    fill(keys := Keys())
    listed = listed_as_counted(keys)
    assert (ids(listed["waiting"]), ids(listed["running"])) == (["left", "next"], ["runs"])


def test_a_job_that_rq_has_fetched_and_not_started_waits():
    rq(keys := Keys())
    keys.call("RPUSH", "rq:queue:q:intermediate", "fetched")
    assert ids(listed_as_counted(keys)["waiting"]) == ["left", "fetched", "next"]


def test_a_long_search_for_a_dead_workers_jobs_hides_no_other_waiting_job(monkeypatch):
    monkeypatch.setattr(reader, "ELEMENTS_MAX", 10)
    bullmq(keys := Keys())
    for number in range(20):
        keys.call("RPUSH", "bull:q:active", number)
        keys.call("SET", f"bull:q:{number}:lock", 1)
    (queue,) = queues_in(keys.keyspace)
    listing = keys.listing(queue.place, dead=queue.dead_holders)
    assert (ids(listing.jobs), listing.is_complete) == (["next"], False)


@pytest.mark.parametrize("library", ["RQ", "Dramatiq", "BullMQ", "Sidekiq", "SAQ"])
def test_a_delayed_job_waits_once_it_is_due(library):
    shop = SHOPS[library]
    keys = Keys.of_shop(shop.place)
    keys.now_ms += 3_700_000
    keys.keyspace.advance(keys.now_ms)
    listed = listed_as_counted(keys, ("waiting", "delayed"))
    assert shop.arguments.format(1045) in [job.arguments for job in listed["waiting"]]
    assert not listed["delayed"]
