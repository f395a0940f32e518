"""A node that runs short refuses new jobs first, and knows the requests with which a worker starts."""

from itertools import count
from random import Random

import pytest

from ironkv.admin.client.connection import encode
from ironkv.admin.diagnosis import node_checks
from ironkv.admin.diagnosis.node_status import NodeStatus
from ironkv.modules.queues.node import drain
from ironkv.replication.disk import full_disks
from ironkv.server.job_room import JobRoom
from ironkv.server.scarcity import Scarcity
from ironkv.state.commands.table import TABLE
from ironkv.state.slots import slot_of
from tests.modules.queues.full_shop import (
    JOB,
    LIMIT,
    MARGIN,
    OOM,
    error_of,
    for_each_library,
    free_space,
    make_shop,
    plan_large_snapshots,
    shop,
)
from tests.modules.queues.models import (
    MODELS,
    RQ,
    SAQ,
    Arq,
    BullMQ,
    Celery,
    Dramatiq,
    Sidekiq,
    payload,
    script,
    words,
)
from tests.modules.queues.watching import MINUTE, SECOND, fields, warnings
from tests.modules.shards.node.conftest import first, second, shards
from tests.support.virtual_proxy import VirtualProxy

__all__ = ["first", "make_shop", "second", "shards", "shop"]


@pytest.mark.parametrize("declares", [False, True], ids=["push", "transaction"])
def test_next_job_is_refused_after_one_write_has_filled_the_last_tenth(shop, declares):
    queue = Celery("mail")
    assert not shop.fill(queue, jobs=8)
    shop.work([words("RPUSH", "catalog", *range(2_000))])
    shop.cluster.advance(1_000)
    shop.work([[b"RPUSH", b"catalog", Random(0).randbytes(int(0.95 * LIMIT) - shop.used)]])
    reply = shop.send(shop.producer, [*queue.add(99, 100), *queue.declare() * declares])
    assert "takes no new jobs" in error_of(reply)


# -- the last tenth


@pytest.mark.sweep
@for_each_library
@pytest.mark.parametrize("prefix", ["", "{shop}:"])
def test_jobs_are_refused_before_other_data_and_a_full_node_drains(shop, model, prefix):
    queue = model(prefix=prefix)
    error = shop.fill(queue)
    assert f"OOM command not allowed: the memory is nearly full, and the queue {prefix}mail takes no" in error
    assert error.endswith("Start workers, or raise maxmemory")
    assert 0.9 * LIMIT <= shop.used < 0.95 * LIMIT
    before = shop.leader.group.machine.applied
    assert shop.add(queue)
    assert shop.leader.group.machine.applied == before

    shop.grow_to(LIMIT + 1)
    assert shop.producer.ask("SET lock 1") == [OOM]
    assert shop.producer.ask("MULTI", "LPUSH list a", "EXEC")[-1].endswith(OOM[1:])
    assert "the memory is full, and the queue" in shop.add(queue)
    shop.work(queue.declare())
    for number in range(2):
        assert shop.fetch(queue, number)
        shop.work(queue.reserve(number))
        assert shop.can_lock()
        shop.work(queue.retry(number))
        shop.work(queue.finish(number))
        assert shop.add(queue)


@for_each_library
def test_a_short_queue_is_not_refused_early_and_gets_no_margin(shop, model):
    shop.fill(Celery("long"))
    short = model()
    shop.send(shop.producer, short.declare())
    assert [shop.add(short, 100) for _ in range(5)] == [""] * 5
    shop.grow_to(LIMIT + 1)
    assert OOM[1:] in shop.add(short, 100)


def test_a_long_queue_is_not_refused_early_while_backlogs_are_a_small_part_of_the_data(shop):
    shop.grow_to(int(0.93 * LIMIT))
    assert "the memory is full, and the queue mail takes no new jobs" in shop.fill(Celery())
    assert shop.used > LIMIT


@pytest.mark.parametrize("gets_jobs", [True, False])
def test_the_backlogs_of_all_queues_count_together(shop, gets_jobs):
    large, small = Celery("large"), RQ("small")
    shop.fill(large, 30)
    shop.fill(small, 2)
    if not gets_jobs:
        shop.cluster.advance(30 * SECOND)
    shop.grow_to(int(0.91 * LIMIT))
    assert not gets_jobs or shop.add(large)
    assert "the queue small takes no new jobs" in shop.add(small)


def test_a_list_without_a_library_sees_the_limit_of_redis(shop):
    for number in count():
        if error := error_of(shop.producer.call(*words("LPUSH", "queue:mail", payload(number, JOB)))):
            break
        shop.cluster.advance(100)
    assert (error, shop.used > LIMIT) == (OOM, True)
    others = (
        "LMOVE queue:mail taken LEFT LEFT",
        "SADD queues mail",
        "HSET rq:job:1 a b",
        "ZADD retry 1 a",
        "SET dramatiq:a 1",
    )
    assert shop.producer.ask(*others) == [OOM] * 5
    assert shop.producer.ask("MULTI", "LPUSH list a", "DISCARD")[1] == OOM
    of_a_chat = (
        "RPUSH chat:1:unacked a",
        "HSET chat:unacked 1 a",
        'RPUSH queue:chat {"jid":"ann@example.org"}',
    )
    assert shop.producer.ask(*of_a_chat) == [OOM] * 3
    assert shop.producer.call(*script("return redis.call('incr', KEYS[1])", ["bull:mail:id"])[0]).startswith(
        OOM
    )


def test_other_data_with_the_prefix_of_a_library_gets_no_margin(shop):
    queue = RQ(prefix="shop:")
    shop.fill(queue)
    shop.grow_to(LIMIT + 1)
    assert shop.worker.ask("SET shop:session:1 a") == [OOM]


@pytest.mark.parametrize(
    ("model", "key"),
    [
        (Celery, "mail\x06\x16news"), (Celery, "_kombu.news"), (RQ, "rq:news"), (Dramatiq, "dramatiq:news"),
        (BullMQ, "bull:mail:news"), (Sidekiq, "process_cleanup"), (Arq, "arq:news"), (SAQ, "saq:news"),
    ],
)  # fmt: skip
def test_a_starting_worker_may_write_a_new_key_of_its_library(shop, model, key):
    shop.fill(model())
    shop.add_sessions()
    shop.work([words("SET", key, 1)])
    assert not shop.can_lock()


@pytest.mark.parametrize("position", [0, 3])
def test_a_transaction_of_a_library_may_carry_any_write(shop, position):
    queue = RQ()
    shop.fill(queue)
    shop.add_sessions()
    commands = queue.reserve(0)
    commands[position:position] = [words("SET", "news", 1), words("SET", "more", 1)]
    shop.work(commands)
    assert shop.worker.ask("EXISTS news more") == [2]


@pytest.mark.parametrize("separator", ["\x06\x16", ":"])
def test_celery_may_take_and_record_a_job_in_one_script(shop, separator):
    text = """local job = redis.call('rpop', KEYS[3]) redis.call('hset', KEYS[1], ARGV[1], job)
        redis.call('lpush', KEYS[4], 1) return 1"""
    wake = f"mail{separator}wake"
    fetch = script(text, ["unacked", "unacked_index", "mail", wake], 17, 1)
    shop.fill(Celery())
    shop.add_sessions()
    shop.work([words("LPUSH", wake, 1)])
    assert shop.send(shop.worker, fetch) == 1
    assert shop.can_lock()
    shop.add_sessions()
    assert shop.send(shop.worker, fetch) is None


@pytest.mark.parametrize("key", ["j|{}", "h|{}", "page:{}:0123456789ab"])
def test_cache_keys_that_look_like_those_of_sidekiq_get_no_margin(shop, key):
    shop.fill(Sidekiq())
    shop.add_sessions()
    assert shop.producer.call(*words("SET", key.format(1), 1)) == OOM


def test_results_without_a_queue_open_no_room_and_stay_within_the_margin(shop):
    shop.cluster.advance(30 * SECOND)
    for _ in range(3):
        for number in range(100):
            shop.send(shop.worker, Celery().finish(next(shop.numbers), payload(number, JOB))[-1:])
        assert not shop.can_lock()
        shop.cluster.advance(MINUTE)
    assert 0.9 < shop.margin_used < 1.01


def test_a_cache_refuses_no_job_early(shop):
    shop.producer.ask("CONFIG SET maxmemory-policy allkeys-lru")
    assert not shop.fill(RQ(), 60)


def test_a_cache_in_another_database_does_not_hide_the_last_tenth(shop):
    assert (
        shop.producer.call(*words("CONFIG", "SET", "limits.maxmemory_policy_by_db", "3 allkeys-lru")) == b"OK"
    )
    shop.producer.ask("SELECT 3")
    shop.grow_to(int(0.95 * LIMIT), "page:{}")
    shop.producer.ask("SELECT 0")
    queue = Celery()
    while not (error := shop.add(queue)):
        shop.cluster.advance(200)
    assert "the memory is nearly full, and the queue mail takes no new jobs" in error
    assert 0.85 * LIMIT < shop.producer.ask("LLEN mail")[0] * JOB < 0.95 * LIMIT
    assert shop.producer.ask("SET session 1") == [b"OK"]


def test_a_pipeline_may_purge_the_queue_that_refuses_its_job(shop):
    queue = Celery()
    shop.fill(queue)
    shop.producer.raw(b"".join(map(encode, [words("DEL", "mail"), *queue.add(0, 10), *queue.add(1, 10)])))
    shop.cluster.settle()
    assert shop.producer.take() == [1, 1, 2]


def test_a_pipeline_of_jobs_is_refused_like_single_jobs(shop):
    queue = Celery()
    shop.fill(queue)
    shop.producer.raw(b"".join(encode(queue.add(number, 10)[0]) for number in range(20)))
    shop.cluster.settle()
    assert ["takes no new jobs" in each for each in shop.producer.take()] == [True] * 20


# -- jobs that are not new


def test_retries_due_jobs_and_the_jobs_of_running_jobs_are_not_new(shop):
    celery, sidekiq = Celery("a"), Sidekiq("b")
    shop.fill(celery, 20)
    shop.fill(sidekiq)
    shop.use_margin(0.1)
    assert shop.add(celery, 10)
    assert not shop.add(celery, 10, parent_id="1")
    assert not shop.add(celery, 10, redelivered=True)
    assert not shop.add(sidekiq, 10, enqueued_at=65.0)
    assert not shop.add(sidekiq, 10, retry_count=0)
    assert shop.add(sidekiq, 10), "its sender has not become a worker"
    # A delay of a few milliseconds does not show in the job, but the same connection has taken it.
    assert shop.add(sidekiq, 10, shop.worker)
    shop.work(script("return redis.call('zrem', KEYS[1], 'job')", ["schedule"], 1))
    assert not shop.add(sidekiq, 10, shop.worker)


def test_a_job_may_start_a_chord_and_store_its_result_under_any_prefix(shop):
    shop.fill(Celery())
    shop.use_margin(0.1)
    assert shop.worker.ask("SETEX celery-taskset-meta-1.s 86400 2") == [b"OK"]
    key = "shop-results:default:send:77d0e1cc-cbb4-45c8-b676-a2f0fabc16c8"  # of Dramatiq
    shop.work([words("DEL", key), words("LPUSH", key, 1)])


def test_a_job_that_may_come_from_a_running_job_gets_half_of_the_last_tenth(shop):
    queue = RQ()
    shop.fill(queue)
    assert shop.fetch(queue)
    assert not shop.add(queue, 10)
    shop.cluster.advance(MINUTE + SECOND)
    assert shop.add(queue, 10), "no worker runs"
    assert shop.fetch(queue)
    assert shop.fill(queue)
    assert 0.95 * LIMIT <= shop.used < LIMIT


@pytest.mark.parametrize("model", [BullMQ, RQ, Sidekiq])
def test_a_producer_does_not_pass_for_a_worker(shop, model):
    queue = model()
    shop.fill(queue)
    shop.use_margin(0.1)
    requests = {
        BullMQ: queue.fetch(0),  # a Queue and a Worker often share their connection
        RQ: [
            words("SET", "rq:clean_started_registry:mail", 1, "NX", "EX", 300),  # StartedJobRegistry.count
            words("ZADD", "rq:scheduler:scheduled_jobs", 1, 0),  # the package rq-scheduler
        ],
        Sidekiq: [words("ZADD", "dead", 1, Sidekiq().job(0, 10))],  # the button "Kill" of the web page
    }
    for request in requests[model]:
        assert not error_of(shop.send(shop.producer, [request]))
    assert "the queue mail takes no new jobs" in shop.add(queue, 10)


def test_a_long_job_may_still_add_a_job_on_the_connection_of_its_worker(shop):
    queue = RQ()
    shop.fill(queue)
    shop.use_margin(0.1)
    assert shop.fetch(queue)
    shop.cluster.advance(MINUTE + SECOND)
    assert not shop.add(queue, 10, shop.worker)


# -- the end of the margin


@pytest.mark.parametrize("share", [0.8, 0.97])
def test_a_restart_grants_no_other_margin(shop, share):
    def store_results():
        for _ in range(40):
            number = next(shop.numbers)
            shop.send(shop.worker, Celery().finish(number, payload(number, JOB)))

    shop.use_margin(share)
    shop.cluster.crash("node1")
    shop.cluster.boot().elect()
    shop.connect()
    shop.cluster.advance(10 * SECOND)
    store_results()
    assert LIMIT + 0.9 * MARGIN < shop.used < LIMIT + 1.05 * MARGIN


def test_a_new_leader_with_a_much_lower_limit_leaves_workers_their_margin(make_shop):
    shop = make_shop(3, maxmemory=8 * LIMIT)
    shop.cluster.nodes["node2"].settings.limits.maxmemory = LIMIT // 2
    shop.cluster.advance(2 * SECOND)
    queue = RQ()
    shop.fill(queue, 70)
    shop.cluster.crash("node1")
    shop.cluster.elect("node2")
    shop.connect()
    assert shop.add(queue)
    assert [shop.fetch(queue), shop.fetch(queue)] == [True, True]


def test_a_limit_below_the_data_leaves_workers_their_margin(make_shop):
    shop = make_shop(maxmemory=8 * LIMIT)
    queue = RQ()
    shop.fill(queue, 70)
    shop.producer.ask("CONFIG SET maxmemory 1mb")
    assert shop.add(queue)
    assert [shop.fetch(queue), shop.fetch(queue)] == [True, True]
    shop.work(queue.reserve(0))


# -- failovers and other ways to the leader


@pytest.mark.parametrize("way", ["proxy", "follower"])
def test_the_rule_holds_on_every_way_and_right_after_a_failover(make_shop, way):
    shop = make_shop(3, on_follower_write="forward")
    queue = RQ()
    shop.fill(queue)
    shop.use_margin(0.1)
    shop.cluster.crash(shop.leader.id)
    shop.cluster.elect("node2")
    shop.connect()
    connect = (
        VirtualProxy(shop.cluster, 7001).client if way == "proxy" else shop.cluster.nodes["node3"].client
    )
    shop.producer, shop.worker = connect(), connect()
    shop.cluster.advance(SECOND)
    assert "the queue mail takes no new jobs" in shop.add(queue)
    assert not shop.can_lock()
    assert shop.run_job(queue, 0)
    shop.add_sessions()
    assert not shop.fetch(queue)


@pytest.mark.parametrize("names", [("mail", "bull:{shop}:"), ("{mail}", "bull:")])
def test_a_full_shard_drains_a_queue_whose_keys_do_not_begin_with_the_hash_tag(shards, first, second, names):
    queue = BullMQ(*names)
    slot = slot_of(b"bull:meta")
    shards.move(f"{slot}-{slot}", second)
    client = first.client()
    for request in (*queue.declare(), *queue.add(0, JOB)):
        assert not error_of(client.call(*request))
    first.ask(f"CONFIG SET maxmemory {JOB // 10}")
    shards.advance(2 * SECOND)
    assert client.ask("SET {mail} 1") == [OOM]
    assert client.call(*queue.fetch(0)[0]) == [b"0"]


# -- the disk


@for_each_library
def test_a_full_disk_drains_until_half_of_its_reserve_is_left(make_shop, monkeypatch, model):
    shop = make_shop(maxmemory=0)
    queue = model()
    shop.fill(queue, 10)
    free_space(monkeypatch, shop, 60)
    assert shop.producer.ask("SET lock 1")[0].startswith("-MISCONF the disk is nearly full: ")
    assert "MISCONF the disk is full, and the queue mail takes no new jobs" in shop.add(queue)
    shop.work([words("SCRIPT", "LOAD", "return 1")])
    assert shop.fetch(queue)
    shop.work(queue.reserve(0))
    assert shop.can_lock()
    shop.work(queue.retry(0))
    shop.work(queue.finish(0))
    free_space(monkeypatch, shop, 20)
    assert "MISCONF the disk is" in shop.send(shop.worker, queue.finish(1))
    assert not shop.fetch(queue, 1)
    assert shop.producer.ask("DEL key") == [0]


@pytest.mark.parametrize("names", [None, ("node2", "node3")])
def test_a_nearly_full_disk_refuses_only_jobs(make_shop, monkeypatch, names):
    monkeypatch.setattr(full_disks, "disk_id", str)  # each node has a disk of its own
    shop = make_shop(3, maxmemory=0)
    queue = Celery()
    shop.fill(queue, 5)
    plan_large_snapshots(monkeypatch)
    free_space(monkeypatch, shop, 64 + 265, ["node2"])
    assert not shop.add(queue), "the other two are a majority"
    free_space(monkeypatch, shop, 64 + 265, names)
    assert shop.add(queue).startswith(
        "-MISCONF the disk is nearly full, and the queue mail takes no new jobs"
    )
    assert shop.producer.ask("SET lock 1") == [b"OK"]
    free_space(monkeypatch, shop, 64 + 240, names)
    assert "MISCONF" in shop.producer.ask("SET lock 1")[0]
    assert shop.fetch(queue)
    shop.work(queue.reserve(0))
    free_space(monkeypatch, shop, 1_000)
    shop.cluster.advance(SECOND)
    assert not shop.add(queue)


# -- the doctor, and the cost


@pytest.mark.slow
def test_the_doctor_counts_the_time_until_jobs_are_refused(make_shop):
    shop = make_shop()
    queue = Celery()
    shop.grow_to(LIMIT // 2)
    shop.send(shop.producer, queue.declare())
    for _ in range(13):
        shop.fill(queue, 1)
        shop.add(queue, 10)
        shop.cluster.advance(MINUTE)
    text = dict(warnings(shop.leader))["filling queue"]
    minutes = int(text.partition("will be refused in about ")[2].split()[0])
    assert minutes < (LIMIT - shop.used) / JOB - 2
    shop.fill(queue)
    text = dict(warnings(shop.leader))["filling queue"]
    assert text.startswith("new jobs for the queue mail are refused, because the leader's memory is full or")
    assert "Start or add workers" in text


@pytest.mark.parametrize("has_backlog", [True, False])
def test_the_doctor_advises_workers_before_deleting_keys(shop, monkeypatch, has_backlog):
    def check(subject):
        found = node_checks.judge([NodeStatus(shop.leader.id, "", 0, fields(shop.leader, "everything"))])
        (text,) = (each.text.lower() for each in found if each.subject == subject)
        before, deletes, _ = text.partition("delete keys")
        assert deletes
        assert ("start workers for the queue mail" in before) == has_backlog

    shop.fill(Celery(), 30 if has_backlog else 1)
    shop.grow_to(int(0.95 * LIMIT))
    shop.cluster.advance(30 * SECOND)
    check("memory")
    shop.grow_to(LIMIT + 1)
    check("writes")
    free_space(monkeypatch, shop, 60)
    check("writes")


def test_below_the_last_tenth_no_request_reaches_the_rule(shop, monkeypatch):
    for method in ("knows", "judge", "spares", "has_queues", "has_running_jobs", "last_ceiling"):
        monkeypatch.setattr(drain.Drain, method, None)
    for model in MODELS:
        queue = model(model.__name__)
        assert not shop.fill(queue, 5)
        assert shop.fetch(queue)


def test_the_libraries_bear_any_request(shop):
    """Each request is one of a library, with other words in some places."""
    queues = [model(model.__name__) for model in MODELS]
    requests = []
    for queue in queues:
        shop.fill(queue, 2)
        requests += [*queue.add(0, 10), *queue.fetch(0), *queue.reserve(0), *queue.retry(0), *queue.finish(0)]
    vocabulary = [b"", b"0", b"1", *sorted({word for request in requests for word in request})]
    rule = shop.leader.server.admission.triage.rule.current
    room = JobRoom()
    room.follow(Scarcity(1.8, capacity=LIMIT, margin=MARGIN))
    chance = Random(1)
    known = 0
    for _ in range(4_000):
        args = [
            chance.choice(vocabulary) if chance.random() < 0.15 else each for each in chance.choice(requests)
        ]
        del args[chance.randrange(2, 20) :]
        command = TABLE.get(args[0])
        if command is not None and command.minimum <= len(args) <= command.maximum:
            known += rule.knows([(command, args)], 0)
            rule.judge(0, [(command, args)], 0, room, may_hold=True)
    assert 1_000 < known < 3_000
